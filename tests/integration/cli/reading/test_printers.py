"""Printing the responses of a newer server."""

import subprocess
import sys

import pytest

from raftctl.commands.access import role_lines
from raftctl.commands.maintenance import alarm_text
from raftctl.printers.formats import make_printer
from raftkv.pb import auth_pb2, kv_pb2, rpc_pb2


@pytest.mark.parametrize("form", ["simple", "fields"])
def test_unknown_enum_values_are_printed_as_numbers(form: str, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    """As in etcdctl 3.7.4."""
    printer = make_printer(form, hexadecimal=False)
    event = kv_pb2.Event(type=7, kv=kv_pb2.KeyValue(key=b"k"))  # type: ignore[arg-type]
    printer.keys(rpc_pb2.WatchResponse(events=[event]))
    alarm = rpc_pb2.AlarmMember(memberID=1, alarm=8)  # type: ignore[arg-type]
    printer.answer(rpc_pb2.AlarmResponse(alarms=[alarm]), alarm_text(alarm))
    permission = auth_pb2.Permission(permType=9, key=b"k")  # type: ignore[arg-type]
    role = rpc_pb2.AuthRoleGetResponse(perm=[permission])
    printer.answer(role, *role_lines("r", role))
    sys.stdout.flush()
    printed = capfdbinary.readouterr().out
    if form == "fields":
        assert [line for line in printed.splitlines() if b"Type" in line] == [
            b'"Type" : 7',
            b'"AlarmType" : 8',
            b'"PermType" :  9',
        ]
    else:
        assert printed == b"7\nk\n\nmemberID:1 alarm:8\nRole r\nKV Read:\nKV Write:\n"


def test_a_watch_command_gets_the_number_of_an_unknown_event_type() -> None:
    # A supervisor adopts orphans, so it must not run in pytest's process.
    program = """
from raftctl import supervisor
from raftctl.commands import watch
from raftkv.pb import kv_pb2
command = ["printenv", "ETCD_WATCH_EVENT_TYPE"]
watch._run(supervisor.Supervisor(), command, None, kv_pb2.Event(type=7))
"""
    assert subprocess.check_output([sys.executable, "-c", program], timeout=60) == b'"7"\n'
