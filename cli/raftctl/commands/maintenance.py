"""move-leader, defrag, alarm, downgrade."""

import sys
import time

import click

from raftctl import golang
from raftctl.client_errors import text
from raftctl.commands.endpoint import direct, find_targets, in_cluster
from raftctl.commands.member import member_id
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import Command, CommandGroup, lock_timeout, program_name
from raftctl.progress import at
from raftctl.session import session
from raftkv import errors
from raftkv.client import ClientError
from raftkv.client.rpcs import ALARM, ALARM_LIST, DOWNGRADE, MOVE_LEADER
from raftkv.pb import rpc_pb2
from raftkv.protocol.enum_names import enum_name
lazy from raftctl.commands.snapshot import defragment_directory


@click.command("move-leader", cls=Command, arguments="MEMBER")
def move_leader(member: str) -> None:
    """Transfer leadership to another member.

    MEMBER is its name, or its ID in hexadecimal. The current leader must be among the endpoints.

    \b
    Examples:
      raftctl move-leader n2
      raftctl move-leader 8211f1d0f64f3269 --endpoints localhost:2379,localhost:22379,localhost:32379
    """
    printer = session().printer("json", "protobuf", "simple")
    with session().client(direct(session().endpoints)) as client:
        target = member_id(client, member)
        for one in session().endpoints:
            status = client.admin.status(one)
            if status.is_leader:
                response = client.call(MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=target), endpoint=one)
                printer.answer(response, f"Leadership transferred from {status.leader_id:x} to {target:x}")
                return
    raise Failure(f"the leader is not among --endpoints {','.join(session().endpoints)}: add it", BAD_ARGUMENTS)


@click.command("defrag", cls=Command)
@in_cluster
@click.option("--data-dir", metavar="DIR", help="Defragment the data directory of a stopped member instead.")
@lock_timeout
def defrag(*_: str, cluster: bool, data_dir: str | None) -> None:
    """Defragment the storage of the members.

    This releases all space of compacted data to the file system. Unlike etcd, raftkv releases most of it without this
    command. Members are defragmented one after the other, and keep serving requests.

    \b
    Examples:
      raftctl defrag --cluster --command-timeout 60s
      raftctl defrag --data-dir default.raftkv
    """
    if data_dir is not None:
        if cluster:
            raise Failure("--data-dir and --cluster cannot be used together", BAD_ARGUMENTS)
        defragment_directory(data_dir)
        return
    if program_name() == "etcdutl":
        raise Failure("--data-dir is required: to defragment running members, use `raftctl defrag`")
    failed = 0
    with session().client(direct(session().endpoints)) as client:
        targets = find_targets(cluster)
        for target in targets:
            one = target.endpoint
            try:
                with at("defragmenting", one, [each.endpoint for each in targets]):
                    before = client.admin.status(one)
                    target.check(before.member_id)
                    started = time.perf_counter_ns()
                    client.admin.defragment(one, timeout=client.timeout)
                    took = golang.format_duration(time.perf_counter_ns() - started)
                    after = client.admin.status(one).db_size
            except ClientError as error:
                print(f"could not defragment {one}: {text(error)}", file=sys.stderr)
                failed += 1
            else:
                print(f"Finished defragmenting etcd member[{one}]. took {took}")
                sizes = f"{golang.humanize(before.db_size)} before, {golang.humanize(after)} now"
                print(f"{one}: {sizes}", file=sys.stderr)
    if failed:
        raise Failure(f"{failed} of {len(targets)} endpoints failed")


alarm = CommandGroup(
    "alarm",
    help="""List and disarm alarms.

    \b
    Example:
      raftctl alarm list
    """,
)


@alarm.command("list")
def alarm_list() -> None:
    """Print the active alarms and their members.

    \b
    Example:
      raftctl alarm list
    """
    printer = session().printer()
    with session().client() as client:
        response = client.call(ALARM_LIST, rpc_pb2.AlarmRequest())
    printer.answer(response, *map(alarm_text, response.alarms))


@alarm.command("disarm")
def alarm_disarm() -> None:
    """Disarm all alarms, and print them.

    A raftkv member clears its own NOSPACE alarm once it is below 90% of its quota and its disk has room, so free space
    instead: delete keys and compact. With etcd, also defragment, and then disarm the alarm.

    \b
    Example:
      raftctl alarm disarm
    """
    printer = session().printer()
    disarmed = rpc_pb2.AlarmResponse()
    with session().client() as client:
        for one in client.call(ALARM_LIST, rpc_pb2.AlarmRequest()).alarms:
            request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=one.memberID, alarm=one.alarm)
            disarmed.alarms.extend(client.call(ALARM, request).alarms)
    printer.answer(disarmed, *map(alarm_text, disarmed.alarms))


def alarm_text(alarm: rpc_pb2.AlarmMember) -> str:
    """Return an alarm and its member as text."""
    return f"memberID:{alarm.memberID} alarm:{enum_name(rpc_pb2.AlarmType.DESCRIPTOR, alarm.alarm)}"


downgrade = CommandGroup(
    "downgrade",
    help="""Prepare the cluster for an earlier minor version of etcd.

    This is only for clusters of etcd. raftkv has no earlier version, and refuses it.

    \b
    Example:
      raftctl downgrade validate 3.6
    """,
)


def _downgrade(action: rpc_pb2.DowngradeRequest.DowngradeAction, version: str = "") -> None:
    printer = session().printer("json", "protobuf", "simple")
    name = rpc_pb2.DowngradeRequest.DowngradeAction.Name(action).lower()
    with session().client() as client:
        try:
            response = client.call(DOWNGRADE, rpc_pb2.DowngradeRequest(action=action, version=version))
        except errors.InvalidDowngradeTargetVersion as error:
            remedy = "etcd accepts only the previous minor version, and raftkv none"
            raise Failure(f"{error}", notes=(remedy,)) from error
    printer.answer(response, f"Downgrade {name} success, cluster version {response.version}")


@downgrade.command("validate", arguments="VERSION")
def downgrade_validate(version: str) -> None:
    """Check whether the cluster can be downgraded to VERSION.

    \b
    Example:
      raftctl downgrade validate 3.6
    """
    _downgrade(rpc_pb2.DowngradeRequest.VALIDATE, version)


@downgrade.command("enable", arguments="VERSION")
def downgrade_enable(version: str) -> None:
    """Let members of VERSION join the cluster. Then replace the members one after the other.

    \b
    Example:
      raftctl downgrade enable 3.6
    """
    _downgrade(rpc_pb2.DowngradeRequest.ENABLE, version)


@downgrade.command("cancel")
def downgrade_cancel(*_: str) -> None:
    """Cancel a downgrade.

    \b
    Example:
      raftctl downgrade cancel
    """
    _downgrade(rpc_pb2.DowngradeRequest.CANCEL)
