"""Runs all clients on one cluster, and records what each sees during a fault."""

import contextlib
import itertools
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial

from raftkv.testing import Cluster, MemberProcess, until
from tests.interop.survival import results
from tests.interop.survival.clients import SETUPS, Command, Survivor, survivor
from tests.interop.survival.results import NO_LEADER, Results, Subject
from tests.interop.survival.survivor import DEADLINE_SECONDS

QUIET, BUSY = "quiet", "busy"
"""The watched keys. The first changes only after the fault, and the second in each phase that has a quorum."""
LEADER_WATCH = "watch that requires a leader"
LONG_LEASE, SHORT_LEASE = "long lease", "short lease"
LEASES = {LONG_LEASE: 60, SHORT_LEASE: 10}
"""The TTLs (seconds) of a lease that is longer than a fault, and of one that is shorter."""
RECOVERY = "recovery"
FIRST_CALLS, LATER_CALLS = "first calls", "later calls"
NOTICE_SECONDS = 5.0
"""Time in which a member notices a fault."""
PHASE_SECONDS = NOTICE_SECONDS + 9.0
"""Duration of a phase. A request times out after 7 s, so the speed of the recovery does not decide its result."""
SETTLE_SECONDS = 30.0
"""Time after a fault at which a missing response counts as lost."""


@dataclass(frozen=True)
class _Watch:
    command: Command
    key: str
    before: int
    """The value of the key when the watch was created."""


class Trial:
    """A cluster whose clients begin on the same follower, or on its only member."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        leader = cluster.leader()
        self.members = [*cluster.others(leader), leader]
        """The member on which the clients begin, the other follower, and the leader."""
        self._phase = 0
        self._clients: dict[str, Survivor] = {}
        self._watches: dict[tuple[str, str], _Watch] = {}
        self._leases: dict[Subject, Command] = {}
        self._calls: defaultdict[Subject, list[Command]] = defaultdict(list)
        self._values = itertools.count(1)
        self._changes: dict[str, dict[int, int]] = {QUIET: {}, BUSY: {}}
        """The phase in which each value of a key was acknowledged."""

    def start_clients(self, names: Iterable[str], stack: contextlib.ExitStack) -> None:
        """Start the clients, which end with `stack`, and wait until all have their watches and leases.

        Nothing is written between the last watch and the fault. Go's client then resumes each of these watches wrongly
        or too early, so a stream that ends needlessly shows.
        """
        endpoints, leader = [one.direct_endpoint for one in self.members], self.members[-1]
        for name in names:
            self._clients[name] = stack.enter_context(
                survivor(name, self.cluster.directory, endpoints, lambda: self._phase)
            )
        self._watch("quiet watch", QUIET, self._change(QUIET, leader) + 1)
        self._watch("quiet watch without a revision", QUIET, 0, "own")
        self._change(BUSY, leader)
        revision = self._change(BUSY, leader)
        with leader.client(direct=True, timeout=DEADLINE_SECONDS) as client:
            client.admin.compact(revision)
        self.cluster.wait_ready()
        self._watch("watch without a revision", BUSY, 0)
        self._watch("watch from the next revision", BUSY, revision + 1)
        self._watch(LEADER_WATCH, BUSY, revision + 1, "leader")
        for name, ttl in LEASES.items():
            self._leases |= {
                Subject(client, name, "renewals"): one for client, one in self._all(f"lease {ttl}").items()
            }
        self._all("spread")
        # Clients connect to the other members, and raftkv's advances its quiet watches past the compaction.
        time.sleep(2.0)

    def _watch(self, name: str, key: str, revision: int, stream: str = "shared") -> None:
        names = [one for one in self._clients if stream != "leader" or SETUPS[one].requires_leader]
        for client, command in self._all(f"watch {key} {revision} {stream}", names).items():
            self._watches[client, name] = _Watch(command, key, max(self._changes[key]))

    def _all(self, line: str, names: Sequence[str] | None = None) -> dict[str, Command]:
        """Send a command to these clients, or to all, and wait for its first success."""
        commands = {name: self._clients[name].send(line) for name in (self._clients if names is None else names)}
        until(partial(self._have_succeeded, commands, line), f"all clients have run '{line}'")
        return commands

    def _have_succeeded(self, commands: dict[str, Command], line: str) -> bool:
        """Return whether the command of each client has succeeded, and replace those that have failed."""
        for name, command in commands.items():
            if command.error:
                commands[name] = self._clients[name].send(line)
        return all(one.reports and not one.error for one in commands.values())

    def _change(self, key: str, member: MemberProcess) -> int:
        """Give a key its next value, and return the revision."""

        def put() -> int:
            value = next(self._values)
            revision = client.put(key, str(value))
            self._changes[key][value] = self._phase
            return revision

        with member.client(direct=True, timeout=DEADLINE_SECONDS) as client:
            return until(put, f"{key} is written")

    def observe(self, name: str, *, quorum: MemberProcess | None = None, seconds: float = PHASE_SECONDS) -> None:
        """Keep the cluster as it is for `seconds`, and then end the phase.

        All clients make calls at its beginning, and once the members have noticed the fault. If a member has a
        `quorum`, the busy key changes there each time.
        """
        first = min(NOTICE_SECONDS, seconds / 3)
        for moment, pause in (FIRST_CALLS, first), (LATER_CALLS, seconds - first):
            self._call(f"{name}, {moment}")
            if quorum is not None:
                self._change(BUSY, quorum)
            time.sleep(pause)
        self._phase += 1

    def _call(self, name: str) -> None:
        """Make three calls of each kind, so that round robin sends one to each member."""
        for method, timeout, _ in itertools.product(("get", "put"), (DEADLINE_SECONDS, 0), range(3)):
            for client, running in self._clients.items():
                self._calls[Subject(client, name, f"{method}s")].append(running.send(f"{method} {timeout}"))
            time.sleep(0.02)

    def finish(self) -> Results:
        """End all faults, let each client recover, and return what all have seen."""
        for fault in self.cluster.faults:
            fault.undo()
        self.cluster.start()
        for key in self._changes:
            self._change(key, self.members[0])
        recoveries = {name: one.send("put 0") for name, one in self._clients.items()}

        def settled() -> bool:
            return (
                self._have_succeeded(recoveries, "put 0")
                and all(call.reports for calls in self._calls.values() for call in calls)
                and all(lease.error or self._is_renewed(subject) for subject, lease in self._leases.items())
                and all(map(self._is_complete, self._watches.values()))
            )

        with contextlib.suppress(TimeoutError):
            until(settled, seconds=SETTLE_SECONDS, pause=0.2)
        recovered = {Subject(name, RECOVERY, "puts"): results.of_calls([put]) for name, put in recoveries.items()}
        return recovered | self._results()

    def _is_renewed(self, lease: Subject) -> bool:
        # The long lease is renewed rarely, so any renewal after the first phase counts.
        return self._leases[lease].reports[-1].phase >= (1 if lease.name == LONG_LEASE else self._phase)

    def _is_complete(self, watch: _Watch) -> bool:
        return bool(watch.command.error) or watch.command.reports[-1].text == str(max(self._changes[watch.key]))

    def _results(self) -> Results:
        found = {
            # The first calls race with the fault, so the number of their errors varies.
            subject: results.of_calls(calls, count_errors=subject.name.endswith(LATER_CALLS))
            for subject, calls in self._calls.items()
        }
        found |= {
            subject: results.of_lease(lease, self._is_renewed(subject)) for subject, lease in self._leases.items()
        }
        for (client, name), watch in self._watches.items():
            changes = {value: phase for value, phase in self._changes[watch.key].items() if value > watch.before}
            aspects = results.of_watch(watch.command, watch.before, changes)
            had_quorum = len(self.members) == 1 or set(changes.values()) >= set(range(self._phase))
            never_waited = had_quorum and aspects["events"] == results.FLAWLESS
            if name == LEADER_WATCH and not never_waited and NO_LEADER not in watch.command.error:
                # Otherwise silence would count as better than the error that the program has asked for.
                aspects[f"lacks {NO_LEADER}"] = results.graded([(results.FAILED, watch.command.error or "no error")])
            found |= {Subject(client, name, aspect): result for aspect, result in aspects.items()}
        return found
