"""make-mirror between raftkv and etcd, in both directions."""

import contextlib
import os
import pty
import random
import re
import select
import signal
from pathlib import Path

import pytest

from raftkv.client import Client, ClientTls, Delete, rpcs
from raftkv.pb import rpc_pb2 as pb
from tests.support.builders.restoring import changes
from tests.support.certificates import Authority
from tests.support.mirrors import SECONDS, content, mirror, wait_for
from tests.support.programs.etcd_programs import required
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import free_ports
from tests.support.programs.servers import serve, serve_tls
from tests.support.users import CHEAP

FROM_ETCD, TO_ETCD = (pytest.param(*pair, marks=required) for pair in (("etcd", "raftkv"), ("raftkv", "etcd")))


def write(client: Client, rng: random.Random, times: int) -> None:
    for _ in range(times):
        keys = rng.sample(range(100), 4)
        ops = [pb.RequestOp(request_put=pb.PutRequest(key=b"/a/%d" % key, value=rng.randbytes(9))) for key in keys[1:]]
        ops.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"/a/%d" % keys[0])))
        client.call(rpcs.TXN, pb.TxnRequest(success=ops))


@pytest.mark.parametrize(("source", "destination"), [FROM_ETCD, TO_ETCD])
def test_all_keys_and_every_change_are_copied(source: str, destination: str, tmp_path: Path) -> None:
    rng = random.Random(1)
    with (
        serve(source, tmp_path / "source") as here,
        serve(destination, tmp_path / "destination") as there,
        Client(here) as ours,
        Client(there) as theirs,
    ):
        ours.put("/b", "not copied")
        for number in range(300):
            ours.put(f"/a/first/{number}", "x" * number)
        write(ours, rng, 20)
        with mirror(here, there, "--prefix", "/a/", "--dest-prefix", "/copy/of/a/"):
            ours.put("/a/~copied", "1")
            wait_for(theirs, b"/copy/of/a/~copied", b"1")
            began = theirs.admin.status().revision
            first = ours.admin.status().revision + 1
            write(ours, rng, 40)
            ours.delete(prefix="/a/first/")
            ours.put("/a/done", "2")
            wait_for(theirs, b"/copy/of/a/done", b"2")
        assert content(theirs, b"/copy/of/a/") == content(ours, b"/a/")
        assert content(theirs, b"") == {b"/copy/of/a/" + key: value for key, value in content(ours, b"/a/").items()}
        # One revision for each of the 40 transactions, three for the 300 deletions (128 per transaction), and one for
        # the last put.
        assert theirs.admin.status().revision - began == 44
        assert len(changes(ours, first, ours.admin.status().revision)) > 400


@pytest.mark.parametrize(("source", "destination"), [TO_ETCD])
def test_a_backlog_is_copied_in_few_transactions_with_every_change(
    source: str, destination: str, tmp_path: Path
) -> None:
    with (
        serve(source, tmp_path / "source") as here,
        serve(destination, tmp_path / "destination") as there,
        Client(here, timeout=SECONDS) as ours,
        Client(there, timeout=SECONDS) as theirs,
    ):
        for number in range(200):
            ours.put(f"/{number % 50}", str(number))
        ours.delete("/49")
        last = ours.put("/done", "1")
        with mirror(here, there, "--rev", "2", "--max-txn-ops", "30"):
            wait_for(theirs, b"/done", b"1")
        reached = theirs.admin.status().revision
        assert 202 / 30 < reached < 202 / 2

        def history(client: Client) -> list[tuple[str, bytes | None]]:
            with client.watch(prefix="/", start_revision=2) as watch:
                return [(event.key, event.value) for event in (watch.next(SECONDS) for _ in range(last - 1))]

        assert history(theirs) == history(ours)


@pytest.mark.parametrize(
    ("destination", "limit"),
    [("raftkv", "--max-txn-ops=16"), pytest.param("etcd", "--max-request-bytes=20000", marks=required)],
)
def test_a_backlog_is_copied_to_a_destination_with_low_limits(destination: str, limit: str, tmp_path: Path) -> None:
    with (
        serve("raftkv", tmp_path / "source") as here,
        serve(destination, tmp_path / "destination", flags=[limit]) as there,
        Client(here, timeout=SECONDS) as ours,
        Client(there, timeout=SECONDS) as theirs,
    ):
        for number in range(80):
            ours.put(f"/{number}", bytes(400))
        ours.put("/done", "1")
        with mirror(here, there, "--rev", "2"):
            wait_for(theirs, b"/done", b"1")
        assert [item.version for item in theirs.scan(prefix="/")] == [1] * 81


@required
@pytest.mark.parametrize(
    ("source", "destination", "victim"), [("raftkv", "etcd", "source"), ("etcd", "raftkv", "destination")]
)
def test_a_mirror_continues_after_a_restart_of_either_side(
    source: str, destination: str, victim: str, tmp_path: Path
) -> None:
    """The member of raftkv is killed with SIGKILL and restarted with its data."""
    rng = random.Random(2)
    kinds = {"source": source, "destination": destination}
    ports = dict(zip(kinds, zip(*[iter(free_ports(4))] * 2, strict=True), strict=True))
    (here, there), other = (
        (f"127.0.0.1:{ports[side][0]}" for side in kinds),
        {"source": "destination", "destination": "source"}[victim],
    )

    def started(side: str) -> contextlib.AbstractContextManager[str]:
        return serve(kinds[side], tmp_path / side, ports[side])

    with contextlib.ExitStack() as stack:
        stack.enter_context(started(other))
        with started(victim):
            ours, theirs = (stack.enter_context(Client(endpoint)) for endpoint in (here, there))
            write(ours, rng, 10)
            stack.enter_context(mirror(here, there, "--prefix", "/a/"))
            ours.put("/a/~copied", "1")
            wait_for(theirs, b"/a/~copied", b"1")
            write(ours, rng, 30)
        if victim == "destination":
            write(ours, rng, 30)
        with started(victim):
            # New clients, because a write on a broken connection would have an unknown outcome.
            ours, theirs = (stack.enter_context(Client(endpoint)) for endpoint in (here, there))
            write(ours, rng, 10)
            ours.put("/a/done", "2")
            wait_for(theirs, b"/a/done", b"2")
            assert content(theirs, b"") == content(ours, b"")
            assert len(content(theirs, b"")) > 50


@pytest.mark.parametrize(("source", "destination"), [FROM_ETCD])
def test_the_last_of_several_changes_of_a_key_in_one_revision_is_copied(
    source: str, destination: str, tmp_path: Path
) -> None:
    put = {key: pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"new")) for key in (b"b", b"c")}
    rewrite = pb.TxnRequest(
        success=[
            pb.RequestOp(request_txn=pb.TxnRequest(success=[put[b"c"]])),
            pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a", range_end=b"\0")),
            put[b"b"],
        ]
    )
    with (
        serve(source, tmp_path / "source") as here,
        serve(destination, tmp_path / "destination") as there,
        Client(here) as ours,
        Client(there) as theirs,
    ):
        for key in ("a", "b", "c"):
            ours.put(key, "old")
        with mirror(here, there):
            wait_for(theirs, b"c", b"old")
            revision = ours.call(rpcs.TXN, rewrite).header.revision
            assert len(changes(ours, revision, revision)) == 5
            wait_for(theirs, b"b", b"new")
        with mirror(here, there, "--rev", str(revision)):
            ours.put("d", "1")
            wait_for(theirs, b"d", b"1")
        assert content(theirs, b"") == content(ours, b"") == {b"b": b"new", b"d": b"1"}


def test_a_mirror_can_be_resumed_after_a_compaction_even_if_its_keys_did_not_change(tmp_path: Path) -> None:
    with (
        serve("raftkv", tmp_path / "source") as here,
        serve("raftkv", tmp_path / "destination") as there,
        Client(here) as ours,
        Client(there) as theirs,
    ):
        ours.put("/a/1", "1")
        terminal, other_end = pty.openpty()
        with mirror(here, there, "--prefix", "/a/", stderr=other_end) as running:
            os.close(other_end)
            wait_for(theirs, b"/a/1", b"1")
            for number in range(10):
                revision = ours.put("/b", str(number))
            ours.admin.compact(revision)
            output = ""
            while f"up to revision {revision}" not in output:
                assert select.select([terminal], [], [], SECONDS)[0], output
                output += os.read(terminal, 65536).decode(errors="replace")
            running.send_signal(signal.SIGINT)
            with contextlib.suppress(OSError):
                while data := os.read(terminal, 65536):
                    output += data.decode(errors="replace")
            os.close(terminal)
        found = re.search(r"resume with --rev (\d+)", output)
        assert found, output
        with mirror(here, there, "--prefix", "/a/", "--rev", found[1]):
            ours.put("/a/2", "2")
            wait_for(theirs, b"/a/2", b"2")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_interrupted_mirror_shows_the_revision_to_resume_from(tmp_path: Path, number: signal.Signals) -> None:
    with (
        serve("raftkv", tmp_path / "source") as here,
        serve("raftkv", tmp_path / "destination") as there,
        Client(here) as ours,
        Client(there) as theirs,
    ):
        for key in ("a", "b", "c"):
            ours.put(key, "1")
        with mirror(here, there):
            wait_for(theirs, b"c", b"1")
        theirs.delete("a")
        revision = ours.txn(then=[Delete("b")]).revision
        output = interrupted(here, there, revision, ours, theirs, number)
        # A key that only the destination lost is not copied again, but keys deleted in the source are deleted.
        assert content(theirs, b"") == {b"c": b"1", b"d": b"1"}
        # If the response to the last write has not arrived yet, that write is to be repeated.
        last = ours.admin.status().revision
        assert re.search(rf"mirrored; resume with --rev ({last}|{last + 1})\r\n", output), output
        assert "\r" in output


def interrupted(here: str, there: str, revision: int, ours: Client, theirs: Client, number: signal.Signals) -> str:
    """Interrupt a mirror that started at a revision, and return what it showed on its terminal."""
    terminal, other_end = pty.openpty()
    with mirror(here, there, "--rev", str(revision), stderr=other_end) as running:
        os.close(other_end)
        ours.put("d", "1")
        wait_for(theirs, b"d", b"1")
        running.send_signal(number)
        output = ""
        # Reading from a terminal whose other end is closed is an error.
        with contextlib.suppress(OSError):
            while data := os.read(terminal, 65536):
                output += data.decode(errors="replace")
        os.close(terminal)
        assert running.wait(SECONDS) == -number
    return output


def test_source_and_destination_have_separate_passwords(tmp_path: Path) -> None:
    with (
        serve("raftkv", tmp_path / "source", flags=CHEAP) as here,
        serve("raftkv", tmp_path / "destination", flags=CHEAP) as there,
        Client(there, user="root", password="s3cret-theirs") as theirs,
    ):
        for endpoint, password in ((here, "s3cret-ours"), (there, "s3cret-theirs")):
            commands = (["put", "a", password], ["user", "add", f"root:{password}"], ["role", "add", "root"])
            for command in (*commands, ["user", "grant-role", "root", "root"], ["auth", "enable"]):
                assert raftctl("--endpoints", endpoint, *command).status == 0
        with mirror(
            here, there, "--user", "root:s3cret-ours", "--dest-user", "root", "--dest-password", "s3cret-theirs"
        ):
            wait_for(theirs, b"a", b"s3cret-ours")
        refused = raftctl("--endpoints", here, "--user", "root:s3cret-ours", "make-mirror", there)
        assert refused.status == 1
        assert "user name is empty" in refused.stderr


def test_the_destination_has_separate_tls_flags(tmp_path: Path) -> None:
    """The destination has its own files, and may have a scheme or not. The source's files are not used for it."""
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("mirror")
    own_certificate = ("--dest-cert", str(certificate), "--dest-key", str(key))
    trusted = ("--dest-cacert", str(authority.file))
    tls = ClientTls(ca=authority.file, certificate=certificate, key=key)
    with (
        serve("raftkv", tmp_path / "source") as here,
        serve_tls(tmp_path / "destination", authority) as there,
        Client(here) as ours,
        Client(there, tls=tls) as theirs,
    ):
        for value, destination, flags in (
            (b"1", there, (*own_certificate, *trusted)),
            (b"2", f"https://{there}", (*own_certificate, *trusted, "--dest-insecure-transport=false")),
        ):
            ours.put("a", value)
            with mirror(here, destination, *flags):
                wait_for(theirs, b"a", value)
        for flags in (own_certificate, trusted, ("--dest-insecure-transport=false",)):
            arguments = ("make-mirror", "--command-timeout", "2s", *flags, there)
            assert raftctl("--endpoints", here, *arguments).status == 1, "connected although a file is missing"


ERRORS = [
    ([], "missing argument DESTINATION"),
    (["a", "b"], "unexpected argument b"),
    (["a", "--dest-prefix", "x", "--no-dest-prefix"], "cannot be used together"),
    (["a", "--dest-cacert", "nowhere"], "--dest-cacert: cannot read nowhere"),
    (["a", "--dest-key", os.devnull], "--dest-cert and --dest-key must be used together"),
    (["a", "--dest-insecure-transport=maybe"], '--dest-insecure-transport: "maybe" is neither true nor false'),
    (["127.0.0.1:1", "--command-timeout", "200ms"], "could not connect to 127.0.0.1:1"),
]


@pytest.mark.parametrize(
    ("arguments", "error"), ERRORS, ids=[" ".join(arguments) or "nothing" for arguments, _ in ERRORS]
)
def test_errors(arguments: list[str], error: str) -> None:
    done = raftctl("--endpoints", "127.0.0.1:1", "make-mirror", *arguments)
    assert done.status in (1, 128)
    assert error in done.stderr


def test_a_mirror_from_a_compacted_revision_fails(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path / "one") as one, Client(one) as client:
        for number in range(10):
            client.put("a", str(number))
        client.admin.compact(8)
        done = raftctl("--endpoints", one, "make-mirror", "--rev", "3", "--dest-prefix", "copy/", one)
    assert done.status == 1
    assert "required revision has been compacted" in done.stderr
