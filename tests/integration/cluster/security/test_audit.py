"""The audit log of a member: who did what with which keys, through every API, and what happens on a full disk."""

import base64
import contextlib
import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client, ClientError, Put, rpcs
from raftkv.client._core.tls import ClientTls
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc.responses import LARGE_KEYS
from tests.integration.cluster.audit_log import await_line, lines, of
from tests.integration.cluster.http_pages import get
from tests.support.certificates import Authority
from tests.support.programs.processes import START_SECONDS, Cluster, Process, cluster
from tests.support.remedies import advised, doctor
from tests.support.users import CHEAP, PASSWORD, call, client_of, set_up, token_of

VALUE = "s3cret-value"


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A member with an audit log and the users ann and root."""
    directory = tmp_path_factory.mktemp("audit")
    with cluster(directory, 1, *CHEAP, "--audit-log", str(directory / "audit.log")) as running:
        with client_of(running) as client:
            set_up(client)
        yield running.members[0]


@pytest.fixture
def log(member: Process) -> Path:
    return member.directory / "audit.log"


def test_a_write_is_recorded_with_its_user_keys_and_revision(member: Process, log: Path) -> None:
    with client_of(member, "ann") as ann:
        revision = ann.put("/ann/a", VALUE)
    line = await_line(log, of("Put", user="ann"))
    assert line["ts"].endswith("Z")
    assert line["remote"].startswith("127.0.0.1:")
    assert (line["request"], line["revision"], line["code"]) == ({"key": "/ann/a"}, revision, "OK")


def test_a_range_that_takes_several_event_loop_iterations_is_recorded(member: Process, log: Path) -> None:
    with client_of(member, "root") as root:
        for first in range(0, LARGE_KEYS + 100, 100):
            root.txn(then=[Put(f"many/{number:05}", "") for number in range(first, first + 100)])
        found = root.range(prefix="many/")
        assert found.count == len(found.items) == LARGE_KEYS + 100
        line = await_line(log, of("Range", user="root", request={"key": "many/", "range_end": "many0"}))
        assert (line["code"], line["revision"]) == ("OK", found.revision)
        root.delete(prefix="many/")


def test_a_rejected_request_is_recorded_with_its_error(member: Process, log: Path) -> None:
    with client_of(member, "ann") as ann, pytest.raises(ClientError):
        ann.delete("root's", end="z")
    line = await_line(log, of("DeleteRange", user="ann"))
    assert line["request"] == {"key": "root's", "range_end": "z"}
    assert line["code"] == "PermissionDenied"
    assert "revision" not in line
    assert call(member.endpoint, "/etcdserverpb.Lease/LeaseLeases", "forged")[0] is grpc.StatusCode.UNAUTHENTICATED
    line = await_line(log, of("LeaseLeases", code="Unauthenticated"))
    assert "user" not in line


def test_a_login_is_recorded_without_its_password_or_token(member: Process, log: Path) -> None:
    token = token_of(member.endpoint, "ann")
    with Client(member.endpoint, user="ann", password="s3cret-guess") as wrong, pytest.raises(ClientError):
        wrong.get("x")
    failed = await_line(log, of("Authenticate", code="InvalidArgument"))
    assert failed["request"] == {"name": "ann"}
    await_line(log, of("Authenticate", code="OK"))
    found = log.read_text()
    for secret in (token, "s3cret-guess", PASSWORD):
        assert secret not in found


def test_users_and_roles_are_recorded(member: Process, log: Path) -> None:
    with client_of(member, "root") as root:
        root.call(rpcs.USER_ADD, pb.AuthUserAddRequest(name="bob", password="s3cret-bob"))
    line = await_line(log, of("UserAdd", user="root"))
    assert line["request"] == {"name": "bob"}
    assert "s3cret" not in log.read_text()


def test_json_is_recorded_like_grpc(member: Process, log: Path) -> None:
    def b64(text: str) -> str:
        return base64.b64encode(text.encode()).decode()

    body = json.dumps({"key": b64("/ann/json"), "value": b64(VALUE)}).encode()
    token = token_of(member.endpoint, "ann")
    request = urllib.request.Request(f"http://{member.endpoint}/v3/kv/put", body, {"Authorization": token})
    with urllib.request.urlopen(request, timeout=60) as answer:
        revision = int(json.load(answer)["header"]["revision"])
    line = await_line(log, lambda line: line.get("request") == {"key": "/ann/json"})
    assert (line["user"], line["revision"], line["code"]) == ("ann", revision, "OK")
    assert line["remote"].startswith("127.0.0.1:")
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(f"http://{member.endpoint}/v3/kv/range", b'{"key":"cm9vdA=="}', timeout=60)
    refused.value.close()
    await_line(log, lambda line: line.get("request") == {"key": "root"} and line["code"] == "InvalidArgument")


def test_accepted_and_rejected_watchers_are_recorded(member: Process, log: Path) -> None:
    token = token_of(member.endpoint, "ann")
    path = "/etcdserverpb.Watch/Watch"
    for key in (b"/ann/w", b"others"):
        call(member.endpoint, path, token, pb.WatchRequest(create_request={"key": key}).SerializeToString())
    granted = await_line(log, lambda line: line.get("request") == {"create_request": {"key": "/ann/w"}})
    assert (granted["stage"], granted["user"], granted["code"]) == ("message", "ann", "OK")
    refused = await_line(log, lambda line: line.get("request") == {"create_request": {"key": "others"}})
    assert (refused["stage"], refused["user"], refused["code"]) == ("message", "ann", "PermissionDenied")
    await_line(log, of("Watch", stage="begin"))
    await_line(log, of("Watch", stage="end", code="Canceled"))


def test_the_first_renewal_of_a_lease_is_recorded(member: Process, log: Path) -> None:
    with client_of(member, "root") as root:
        lease = root.lease(1000).id
    granted = await_line(log, of("LeaseGrant"))
    assert granted["ID"] == lease
    with grpc.insecure_channel(member.endpoint) as channel:
        method = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        renewal = pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()
        metadata = (("token", token_of(member.endpoint, "root")),)
        assert len(list(method(iter([renewal] * 5), timeout=60, metadata=metadata))) == 5
    await_line(log, of("LeaseKeepAlive", stage="end", code="OK"))
    renewed = [line for line in lines(log) if of("LeaseKeepAlive", stage="message")(line)]
    assert [line["request"]["ID"] for line in renewed] == [lease]


def test_the_audit_log_contains_no_values(member: Process, log: Path) -> None:
    """Guarantees: no-secrets."""
    with client_of(member, "root") as root:
        root.put("last", VALUE)
    await_line(log, lambda line: line.get("request") == {"key": "last"})
    assert "s3cret" not in log.read_text()


def test_the_name_in_a_certificate_is_recorded(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("server")
    alice = authority.issue("alice")
    log = tmp_path / "audit.log"
    flags = (
        *("--cert-file", str(certificate), "--key-file", str(key), "--trusted-ca-file", str(authority.file)),
        *("--client-cert-auth", "--audit-log", str(log)),
    )
    running = Cluster(tmp_path, 1, *flags, tls=ClientTls(ca=authority.file, certificate=alice[0], key=alice[1]))
    try:
        running.start()
        with running.client() as client:
            client.put("k", VALUE)
        line = await_line(log, of("Put", code="OK"))
        assert line["certificate"] == "alice"
        assert "user" not in line, "authentication is disabled"
    finally:
        running.close()


def test_the_file_is_rotated_at_its_maximum_size_and_loses_only_the_oldest_lines(tmp_path: Path) -> None:
    log, max_bytes, backups, batch = tmp_path / "audit.log", 6000, 3, 10
    flags = ("--audit-log-max-bytes", str(max_bytes), "--audit-log-backups", str(backups))
    files = [tmp_path / f"audit.log.{number}" for number in range(backups, 0, -1)] + [log]

    def keys() -> list[str]:
        """Return the keys in all files, if none of them is being renamed."""
        found = [line.get("request", {}).get("key", "") for file in files for line in lines(file)]
        return [key for key in found if key.startswith("rotated/")]

    with cluster(tmp_path, 1, "--audit-log", str(log), *flags) as running, client_of(running) as client:
        written: list[str] = []

        def last_is_written() -> bool:
            with contextlib.suppress(FileNotFoundError):
                return keys()[-1:] == written[-1:]
            return False

        def write() -> None:
            # At most one batch waits for the writer thread, and is written to one file.
            written.extend(f"rotated/{len(written) + number:04}" for number in range(batch))
            for key in written[-batch:]:
                client.put(key, VALUE)
            deadline = time.monotonic() + START_SECONDS
            while not last_is_written():
                assert time.monotonic() < deadline, written[-1]
                time.sleep(0.02)

        while not files[0].exists():
            write()
            assert len(written) < 1000, "the file is never rotated"
            assert keys() == written, "the files contain every line in order"
        while keys() == written:
            write()
            assert len(written) < 1000, "the oldest file is never removed"
    kept = keys()
    assert kept == written[-len(kept) :], "lines other than the oldest are missing"
    assert sorted(tmp_path.glob("audit.log*")) == sorted(files)
    longest = max(len(line) for file in files for line in file.read_text().splitlines()) + 1
    for file in files[:-1]:
        assert max_bytes - batch * longest < file.stat().st_size <= max_bytes, file


def put_error(client: Client, key: str) -> str | None:
    try:
        client.put(key, "x")
    except ClientError as error:
        return str(error)
    return None


def replace(path: Path, target: Path | str) -> None:
    """Make `path` a link to another file, atomically."""
    link = path.with_name("link")
    link.symlink_to(target)
    link.rename(path)


def test_requests_that_cannot_be_recorded_are_rejected_until_the_disk_has_space(tmp_path: Path) -> None:
    """Guarantees: complete-audit."""
    target = tmp_path / "audit.log"
    with cluster(tmp_path, 1, "--audit-log", str(target)) as running, client_of(running) as client:
        [member] = running.members
        # The first put has been recorded, so nothing waits to be written when the disk becomes full.
        await_line(target, lambda line: line["request"] == {"key": "ready"} and line["code"] == "OK")
        replace(target, "/dev/full")
        # Puts that begin before the disk is found full succeed, and their lines are kept.
        done = 0
        deadline = time.monotonic() + START_SECONDS
        while (error := put_error(client, f"k{done}")) is None:
            assert time.monotonic() < deadline, "requests are served without an audit log"
            done += 1
        assert "the audit log cannot be written" in error
        assert [get(member, path)[0] for path in ("/livez", "/readyz", "/health")] == [200, 503, 503]
        assert 'raftkv_member_state{state="draining"} 1' in get(member, "/metrics")[1]
        advised(member.endpoint, "audit-log", Remedy.FIX_AUDIT_LOG)
        report = doctor(member.endpoint)
        assert [(one["role"], one["state"]) for one in report["members"]] == [("leader", "audit-log")]
        assert [one["code"] for one in report["findings"] if one["severity"] != "note"] == ["audit-log"]
        replace(target, tmp_path / "disk")
        deadline = time.monotonic() + START_SECONDS
        while put_error(client, "recorded") is not None:
            assert time.monotonic() < deadline, member.log()
            time.sleep(0.05)
        await_line(target, lambda line: line.get("request") == {"key": "recorded"})
        assert any(line.get("event") == "gap" and line["refused"] for line in lines(target))
        assert client.get(f"k{done}") is None
        recorded = [line.get("request", {}).get("key") for line in lines(target)]
        assert done
        assert set(recorded) >= {f"k{number}" for number in range(done)}, "a successful put was not recorded"


def test_a_member_does_not_start_if_it_cannot_write_the_audit_log(tmp_path: Path) -> None:
    running = Cluster(tmp_path, 1, "--audit-log", str(tmp_path / "none" / "audit.log"))
    [member] = running.members
    member.start()
    try:
        assert member.wait() == 1
        assert "--audit-log: cannot write" in member.log()
        assert not (member.data / "member/wal").exists(), "the failed start must not create a log"
    finally:
        running.close()
