"""The commands lock and elect."""

import contextlib
import os
from collections.abc import Iterator

import click

from raftctl.failure import BAD_ARGUMENTS, LOCK_BUSY, Failure
from raftctl.flags import DURATION, INT, Command, switch
from raftctl.golang import raw
from raftctl.printers import Printer
from raftctl.printers.messages import key_value
from raftctl.session import FORMATS, session
from raftctl.startup import within, without_limit
from raftctl.supervisor import accept_interrupts, supervising, until_stopped
from raftkv.client import Client, ClientError, HeldLock, Lock, Term, rpcs
from raftkv.pb import rpc_pb2

SESSION_TTL = 60
"""TTL in seconds of a candidate, and of a lock whose --ttl is not above 0, as in etcdctl."""
_EXPIRED = "the lock was lost: its lease expired"


@click.command("lock", cls=Command, arguments="NAME [-- COMMAND...]")
@click.option(
    "--ttl", type=INT, default=10, help="Seconds until the lock is released if raftctl is killed.  [default: 10]"
)
@click.option(
    "--timeout", type=DURATION, help=f"Exit with status {LOCK_BUSY} if the lock is not free in time; 0: do not wait."
)
def lock(name: str, *command: str, ttl: int, timeout: float | None) -> None:
    """Acquire a lock, and hold it until interrupted or while COMMAND runs.

    The exit status is that of COMMAND, which has ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment. It inherits
    standard input, so add </dev/null inside a `while read` loop.

    If raftctl is terminated, COMMAND and its descendants receive SIGTERM, and the lock is held until they have ended.
    If the lock is lost, they receive SIGTERM, and SIGKILL 5 s later.

    \b
    Examples:
      raftctl lock /locks/backup
      raftctl lock /locks/backup -- sh -c 'pg_dump shop > shop.sql'
      raftctl lock /locks/backup --timeout 30s -- ./backup.sh
    """
    if timeout is not None and timeout < 0:
        raise Failure("--timeout is negative: give a duration such as 30s, or omit it to wait", BAD_ARGUMENTS)
    # With COMMAND, raftctl prints no response of its own, so every format is accepted.
    printer = session().printer(*(FORMATS if command else ()))
    if not command:
        accept_interrupts()
    with supervising() as supervisor, session().client() as client:
        held = _acquire(client.lock(os.fsencode(name), ttl=ttl if ttl > 0 else SESSION_TTL), timeout)
        with _releasing(held):
            if command:
                variables = {"ETCD_LOCK_KEY": os.fsdecode(raw(held.key)), "ETCD_LOCK_REV": str(held.revision)}
                # As in etcdctl, monitor the lease and not the key, so that COMMAND may delete all keys.
                supervisor.run(command, variables, loss=lambda: _EXPIRED if held.lease.lost else "")
            else:
                _hold(client, held, printer, _EXPIRED)


def _acquire(wanted: Lock, seconds: float | None) -> HeldLock:
    if seconds is None:
        return without_limit(wanted.acquire)
    try:
        return within(seconds, lambda remaining: wanted.acquire(timeout=remaining))
    except TimeoutError as error:
        raise Failure(
            f"the lock is held by another client, and was not free within {seconds:g} s", LOCK_BUSY
        ) from error


@contextlib.contextmanager
def _releasing(holder: HeldLock | Term[bytes]) -> Iterator[None]:
    try:
        yield
    finally:
        # Ignore a failed release: the lease expires by itself, and the error must not replace the exit status of
        # COMMAND.
        with contextlib.suppress(ClientError):
            holder.release()


def _hold(client: Client, holder: HeldLock | Term[bytes], printer: Printer, loss: str) -> None:
    """Print the holder's key, and wait for SIGINT or SIGTERM.

    Raises:
        Failure: the lease was lost first. The message is `loss`.
    """
    with until_stopped():
        response = client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=raw(holder.key)))
        if response.kvs:
            if isinstance(holder, HeldLock):
                # Scripts expect the output of etcdctl, whose locks do not name their owner.
                response.kvs[0].ClearField("value")
            printer.keys(response)
            holder.lease.wait_lost()
        raise Failure(loss)


@click.command("elect", cls=Command, arguments="NAME [VALUE]")
@switch("-l", "--listen", help="Print the current leader and every change, without campaigning.")
def elect(name: str, value: str | None = None, *, listen: bool) -> None:
    """Campaign in a leader election, or observe it.

    When elected, print the key of the candidate, and remain the leader until interrupted. VALUE is what observers see.

    \b
    Examples:
      raftctl elect /elections/scheduler 10.0.0.1
      raftctl elect -l /elections/scheduler
    """
    if value is not None and listen:
        raise Failure("--listen takes no VALUE", BAD_ARGUMENTS)
    printer = session().printer()
    if value is None and not listen:
        raise Failure("missing argument VALUE: give one to campaign, or use --listen to observe", BAD_ARGUMENTS)
    accept_interrupts()
    with supervising(), session().client() as client:
        if value is None:
            _observe(client, os.fsencode(name), printer)
        else:
            election = client.election(os.fsencode(name), ttl=SESSION_TTL)
            term = without_limit(lambda: election.campaign(os.fsencode(value)))
            with _releasing(term):
                _hold(client, term, printer, "leadership was lost: the lease expired")


def _observe(client: Client, name: bytes, printer: Printer) -> None:
    def header() -> rpc_pb2.ResponseHeader:
        return client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=name + b"/", count_only=True)).header

    with until_stopped():
        without_limit(header)
        for leader in client.election(name).observe():
            shown = None if session().form == "simple" else without_limit(header)
            printer.keys(rpc_pb2.RangeResponse(header=shown, kvs=[key_value(leader)]))
