"""The faults of the comparison. All act from outside the processes, so they are the same for both servers.

Each has one or more phases. `Trial.finish` ends what is still in effect afterwards.
"""

import contextlib
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import grpc
import pytest

from raftkv.client import ClientError, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.config.memory import memory_budget
from raftkv.testing import MemberProcess, until
from tests.interop.survival.clients import SETUPS
from tests.interop.survival.results import NO_LEADER, Results, Subject
from tests.interop.survival.trial import LATER_CALLS, LEADER_WATCH, LONG_LEASE, PHASE_SECONDS, Trial
from tests.support.faults.syncs import NotPermitted, syncs
from tests.support.watching import SECONDS, Stream

MEMORY_BYTES = 384 << 20
LONG_KEY_BYTES = 100_000
RECONNECT_SECONDS = 1.5
"""Time in which all clients notice that a port has closed or opened. The speed of a start must not decide a result."""
SHORT_PHASE_SECONDS = 5.0
"""Duration of a phase in which no member has a fault to notice."""
FEW_ATTEMPTS = "Go, few attempts"
"""A client for faults in which etcd answers no connection, so that a call spends no attempts."""


def lose_quorum(trial: Trial) -> None:
    for other in trial.members[1:]:
        trial.cluster.pause(other)
    trial.observe("no quorum")


def cut_off(trial: Trial) -> None:
    trial.cluster.isolate(trial.members[0])
    trial.observe("cut off", quorum=trial.members[-1])


def stall_disks(count: int, trial: Trial) -> None:
    with contextlib.ExitStack() as stalls:
        try:
            for member in trial.members[:count]:
                # strace releases the sync when it ends.
                stalls.enter_context(syncs(member, "delay_enter=600s"))
        except NotPermitted as error:
            pytest.skip(str(error))
        trial.observe("stalled", quorum=trial.members[-1] if count == 1 else None)


def freeze_and_restart(trial: Trial) -> None:
    """The member of the clients stays healthy, but has no quorum for a while. The frozen one keeps its connections."""
    member, frozen, restarted = trial.members
    trial.cluster.pause(frozen)
    restarted.kill()
    trial.observe("no quorum")
    restarted.start()
    trial.cluster.wait_ready(member, restarted)
    trial.observe("one is frozen", quorum=member, seconds=SHORT_PHASE_SECONDS)


def restart_cut_off(trial: Trial) -> None:
    member = trial.members[0]
    member.kill()
    trial.cluster.isolate(member)
    _start_alone(member)
    trial.observe("cannot catch up", quorum=trial.members[-1])


def lose_power(seconds: float, trial: Trial) -> None:
    """All members are killed. The second one starts `seconds` after the first."""
    first, second, _ = trial.members
    for member in trial.members:
        member.kill()
    _start_alone(first)
    trial.observe("one has started", seconds=seconds)
    second.start()
    trial.cluster.wait_ready(first, second)
    trial.observe("two have started", quorum=first, seconds=SHORT_PHASE_SECONDS)


def _start_alone(member: MemberProcess) -> None:
    time.sleep(RECONNECT_SECONDS)
    member.start()
    member.wait_listening()
    time.sleep(RECONNECT_SECONDS)


def restart_all(trial: Trial) -> None:
    for number, member in enumerate(trial.members, 1):
        member.signal(signal.SIGTERM)
        member.wait()
        # The first stop outlasts the short lease on both servers, however fast they start.
        seconds = PHASE_SECONDS if number == 1 else SHORT_PHASE_SECONDS
        trial.observe(f"member {number} is down", quorum=trial.cluster.leader(other_than=member), seconds=seconds)
        trial.cluster.start()


def fill_memory(trial: Trial) -> None:
    """Add 20,000 watchers and 512,000 small versions, beside a watch that is never read.

    Then ask for more watchers with long keys than raftkv's budget holds.
    """
    (member,) = trial.members
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"load/%d" % key, value=bytes(16))) for key in range(128)]
    with Stream(member.direct_endpoint) as quiet, Stream(member.direct_endpoint, read=False) as unread:
        unread.create(key=b"load/", range_end=b"load0")
        for number in range(20_000):
            quiet.create(key=b"quiet/%d" % number)
        # A server may refuse this load. The comparison is about the other clients.
        with member.client(direct=True, timeout=SECONDS) as client, contextlib.suppress(ClientError):
            for _ in range(4000):
                client.call(rpcs.TXN, pb.TxnRequest(success=puts))
        with Stream(member.direct_endpoint) as greedy, contextlib.suppress(grpc.RpcError):
            for number in range(memory_budget(MEMORY_BYTES).limits.max_bytes // LONG_KEY_BYTES):
                greedy.create(key=b"long/%d" % number, range_end=b"m" * LONG_KEY_BYTES)
                greedy.next()
            trial.observe("full", seconds=SHORT_PHASE_SECONDS)
    # A killed process closes its sockets before it has ended, and only then can it be restarted.
    until(lambda: not member.running() or member.responds("/livez"), "the member responds, or has ended")


def _moves_on(subject: Subject) -> bool:
    """Return whether the docs promise this result to a client whose member fails beside a healthy majority."""
    later_call = subject.name.endswith(LATER_CALLS)
    if SETUPS[subject.client].library == "raftkv":
        return later_call or subject.name == LONG_LEASE or "watch" in subject.name
    return subject.client == "Go" and later_call and subject.aspect == "puts"


def _is_kept(subject: Subject) -> bool:
    return subject.name == LONG_LEASE or ("watch" in subject.name and not subject.aspect.startswith("lacks"))


def _told_of_stall(subject: Subject, found: Results) -> bool:
    return subject.name == LEADER_WATCH and subject._replace(aspect=f"ends with {NO_LEADER}") in found


def _refused_for_memory(subject: Subject, found: Results) -> bool:
    return subject.name.startswith("full") and all("too many" in flaw for flaw in found[subject].text.split("; "))


@dataclass(frozen=True)
class Fault:
    """A fault, and the rules of its comparison."""

    run: Callable[[Trial], None]
    clients: tuple[str, ...] = tuple(name for name in SETUPS if name != FEW_ATTEMPTS)
    promised: Callable[[Subject], bool] = lambda _: False
    """Selects the results that must be flawless on raftkv, even if they are not on etcd."""
    excused: Callable[[Subject, Results], bool] = lambda *_: False
    """Selects the results of a run that may be worse than on etcd. docs/etcd.md#differences says why."""
    limited: bool = False
    """Whether it runs on a single member, whose memory is limited to `MEMORY_BYTES`."""


FAULTS = {
    "lost quorum": Fault(lose_quorum),
    "cut-off member": Fault(cut_off, promised=_moves_on),
    "frozen beside restarted": Fault(freeze_and_restart),
    "cannot catch up": Fault(restart_cut_off, clients=tuple(SETUPS), promised=_moves_on),
    "power failure": Fault(partial(lose_power, PHASE_SECONDS), clients=tuple(SETUPS)),
    # The 100 attempts of a Go call last about 630 s if each is held for 7 s.
    "long power failure": Fault(partial(lose_power, 700.0)),
    "one disk stalls": Fault(partial(stall_disks, 1), promised=_moves_on, excused=_told_of_stall),
    "all disks stall": Fault(partial(stall_disks, 3), excused=_told_of_stall),
    "rolling restart": Fault(restart_all),
    # etcd may be killed.
    "memory limit": Fault(fill_memory, promised=_is_kept, excused=_refused_for_memory, limited=True),
}
