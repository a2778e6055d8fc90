"""Keeps an embedded member running with the newest launch that works (raftkv/supervision/daemon.py)."""

import contextlib
import json
import logging
import signal
import subprocess
import time
from pathlib import Path

from raftkv.supervision.process import ServerProcess, read_lines
from raftkv.supervision.run_directory import Launch, RunDirectory, replace_text
from raftkv.supervision.supervisor import Supervisor
from raftkv.system import files, processes
from raftkv.system.backoff import Backoff
from raftkv.system.signals import SIGUSR1
from raftkv.system.timeouts import STOP_SECONDS

logger = logging.getLogger(__name__)

TRIAL_SECONDS = 30.0
"""Time in which a member that was ready must be ready again with a new launch, once it has opened its data."""
MAX_OPENING_SECONDS = 600.0
"""Time that it has to open its data. With a large store, the old launch would be no faster."""
FROZEN_PROBES = 5
"""Number of consecutive probes without a sign of life before a member counts as frozen. They take about 10 s."""
BLOCKED_PROBES = 60
"""Likewise for a starting member that no signal has stopped. It may be waiting for a disk, or for DNS."""
_PROBE_INTERVAL_SECONDS = 2.0
_FIRST_RESTART_SECONDS, _MAX_RESTART_SECONDS = 0.1, 10.0
_CAUSE_BYTES = 16 << 10
"""Size of the end of the log in which the cause of a failure is looked for."""
_ARCHIVED = "no cluster is founded, because the --backup-url"
"""Beginning of the reason that a member logs while it waits beside a timeline."""


class Rollout:
    """The member's process. It is replaced when the wanted launch changes, and again if the new one fails."""

    def __init__(self, directory: RunDirectory, wanted: Launch) -> None:
        """Start the member."""
        self._directory = directory
        self.wanted = wanted
        """The newest launch, whether or not it works."""
        self._working = Launch.read(directory.working)
        self._is_stopping = False
        """Whether the member has been asked to make way for `wanted`."""
        self._was_ready = True
        """Whether the member was ready when it was asked. If not, a lack of readiness says nothing about `wanted`."""
        self._ready_pid = 0
        """The latest process that has become ready."""
        self._held_pid = 0
        """The latest process that has waited beside a timeline in its archive."""
        self._probe_at, self._silent_probes, self._cpu_mark = 0.0, 0, ""
        self._start(wanted)

    def check(self) -> None:
        """Do what is due. This may wait for a few probes of the member."""
        recorded = Launch.read(self._directory.launch)
        if recorded is not None and recorded != self.wanted:
            self._ask_to_restart(recorded)
        if not self.member.running():
            self._silent_probes = 0
            self._after_exit()
            return
        self._kill_if_frozen()
        if self._ready_pid == self.member.pid or self._silent_probes:
            return
        if not self._directory.problem("/readyz"):
            self._ready_pid = self.member.pid
            self._record_success()
        elif self._is_on_trial() and self._was_ready and self._is_overdue():
            self._roll_back(f"it is not ready after {TRIAL_SECONDS:g} s")
        else:
            self._report_archive()

    def steady_seconds(self) -> float | None:
        """Return the time until `check` is due, unless the member exits or the launch changes before.

        None: the member is starting, stopping or silent, so `check` must be called often.
        """
        if self._ready_pid != self.member.pid or self._is_stopping or self._silent_probes or not self.member.running():
            return None
        return max(0.0, self._probe_at - time.monotonic())

    def skip_delay(self) -> None:
        """If a restart is pending, let the next `check` carry it out."""
        self._supervisor.skip_delay()

    def stop(self) -> None:
        """Stop the member in order, or kill it if that takes too long."""
        if self.member.running():
            self.member.signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.member.wait(STOP_SECONDS)
        self.member.kill()

    def _start(self, launch: Launch) -> None:
        self._launch, self._started_at, self._is_stopping = launch, time.monotonic(), False
        self._opening_at = self._started_at
        self.member = ServerProcess("member", launch.arguments, self._directory.log, program=launch.program())
        backoff = Backoff(_FIRST_RESTART_SECONDS, _MAX_RESTART_SECONDS)
        self._supervisor = Supervisor(self.member, backoff, _report, on_error=self._record_failure)
        self._supervisor.start()
        logger.info("started the member with PID %d", self.member.pid)

    def _ask_to_restart(self, wanted: Launch) -> None:
        self.wanted = wanted
        if changes := self._launch.differences(wanted):
            logger.warning("the member restarts when its cluster can spare it: %s", "; ".join(changes))
            self._is_stopping, self._was_ready = True, not self._directory.problem("/readyz")
            if self._was_ready:
                self._record_success()
            self.member.signal(SIGUSR1)

    def _report_archive(self) -> None:
        """Let attaching processes fail while the member waits beside a timeline, which only an operator can end.

        The member keeps running, because its peers need its answer to find the same reason.
        """
        failure = self._directory.failure
        if self._held_pid != self.member.pid:
            if reason := _reason_beside_archive(self._directory.log):
                with contextlib.suppress(OSError):
                    replace_text(failure, reason)
                    self._held_pid = self.member.pid
        elif not failure.exists():
            # Another process has attached. The data may be back, and only a new member reads the directory again.
            self.stop()
            self._start(self.wanted)

    def _after_exit(self) -> None:
        if self._is_stopping:
            self._start(self.wanted)
        elif self._is_on_trial():
            status = self.member.exit_status or 0
            self._roll_back(last_words(self._directory.log) if status > 0 else "it has ended")
        elif self._has_failed_after_rollback():
            logger.warning("the last working settings fail too, so the member tries the new ones again")
            self._start(self.wanted)
        else:
            self._supervisor.check()

    def _has_failed_after_rollback(self) -> bool:
        """Return whether an older launch keeps failing, as it does once a deployment has deleted its virtualenv."""
        is_due = time.monotonic() > self._started_at + _MAX_RESTART_SECONDS
        return is_due and (self.member.exit_status or 0) > 0 and bool(self._launch.differences(self.wanted))

    def _is_on_trial(self) -> bool:
        return self._working is not None and bool(self._working.differences(self._launch)) and not self._is_stopping

    def _is_overdue(self) -> bool:
        # This check needs no leader, so it fails in these ways only while the member opens its data.
        problem = self._directory.problem("/readyz/non_learner")
        if problem == RunDirectory.TIMEOUT or "has not started" in problem:
            self._opening_at = min(time.monotonic(), self._started_at + MAX_OPENING_SECONDS)
        return time.monotonic() > self._opening_at + TRIAL_SECONDS

    def _roll_back(self, cause: str) -> None:
        assert self._working is not None
        logger.error("the member returns to its last working settings, because the new ones fail: %s", cause)
        self.stop()
        self._start(self._working)

    def _kill_if_frozen(self) -> None:
        if time.monotonic() < self._probe_at:
            return
        self._probe_at = time.monotonic() + _PROBE_INTERVAL_SECONDS
        self._silent_probes = self._silent_probes + 1 if self._is_silent() else 0
        if self._silent_probes < FROZEN_PROBES:
            return
        pid = self.member.pid
        if self._ready_pid == pid or processes.is_stopped(pid) or self._silent_probes >= BLOCKED_PROBES:
            logger.error("killing the member, because it does not respond")
            self.member.kill()

    def _is_silent(self) -> bool:
        problem = self._directory.problem("/version")
        if self._ready_pid == self.member.pid:
            return problem == RunDirectory.TIMEOUT
        # A member that opens a large store may not respond either, but it computes.
        before, self._cpu_mark = self._cpu_mark, processes.cpu_mark(self.member.pid)
        return bool(problem and before) and before == self._cpu_mark

    def _record_success(self) -> None:
        if self._working != self._launch:
            self._working = self._launch
            # A full disk must not end the supervision.
            with contextlib.suppress(OSError):
                self._launch.write(self._directory.working)

    def _record_failure(self) -> None:
        with contextlib.suppress(OSError):
            replace_text(self._directory.failure, last_words(self._directory.log))


def _report(text: str) -> None:
    logger.warning("member %s", text)


def _reason_beside_archive(log: Path) -> str:
    """Return the reason that the current run of a member has logged for waiting beside a timeline; empty if none."""
    _, size, _ = files.stamp(log) or (0, 0, 0)
    lines, _ = read_lines(log, max(0, size - _CAUSE_BYTES))
    for line in reversed(lines):
        if " with PID " in line:
            break
        if _ARCHIVED in line:
            # The first line may be incomplete.
            with contextlib.suppress(ValueError):
                return _ARCHIVED + str(json.loads(line)["msg"]).partition(_ARCHIVED)[2]
    return ""


def last_words(log: Path) -> str:
    """Return the last line of a log that is not JSON: that of a fatal error, or the end of a traceback."""
    lines, _ = read_lines(log, max(0, log.stat().st_size - _CAUSE_BYTES))
    return next((line.removeprefix("raftkv: ") for line in reversed(lines) if line[:1] != "{"), f"see {log}")
