"""`raftctl put --ttl` grants a lease for its key, and revokes the lease only if the key was not written."""

import json
import signal
import subprocess
import threading
from functools import partial
from pathlib import Path

import grpc
import pytest

from raftkv import errors
from raftkv.client import rpcs
from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.support.faults.interceptor import Interceptor, Send
from tests.support.programs import stand_in
from tests.support.programs.in_process import raftctl
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, environment
from tests.support.programs.servers import serve
from tests.support.users import CHEAP


def lease_of(keys: Keys) -> int:
    """Return the lease of the only key."""
    [item] = keys.client.scan(prefix=keys.prefix)
    return item.lease


@pytest.mark.parametrize(("ttl", "seconds"), [("10m", 600), ("700", 700), ("800.001s", 801)])
def test_the_key_gets_a_new_lease(keys: Keys, ttl: str, seconds: int) -> None:
    lines = keys.lines(keys.run("put", keys.prefix + "k", "v", "--ttl", ttl))
    assert lines == [f"lease {lease_of(keys):016x} granted with TTL({seconds}s)", "OK"]
    assert keys.values() == {"k": b"v"}


@ALSO_ON_ETCD
def test_the_ttl_that_the_server_has_granted_is_printed(keys: Keys) -> None:
    minimum = keys.lines(keys.run("lease", "grant", "1"))[0].split()[-1]
    result = keys.run("put", keys.prefix + "k", "v", "--ttl", "1ms")
    # On a busy machine, so short a lease may expire before the put.
    assert result.stdout.decode().endswith(f" {minimum}\nOK\n") or errors.LeaseNotFound.TEXT in result.stderr


def test_an_existing_key_gets_a_lease_and_json_stays_one_message(keys: Keys) -> None:
    keys.put(k="old")
    result = keys.run("put", keys.prefix + "k", "--ignore-value", "--ttl", "10m", "-w", "json")
    assert list(json.loads(result.stdout)) == ["header"]
    assert lease_of(keys)
    assert keys.values() == {"k": b"old"}


@ALSO_ON_ETCD
@pytest.mark.parametrize(
    ("flags", "value", "error"),
    [(["--ignore-value"], b"", errors.KeyNotFound.TEXT), ([], bytes(1_600_000), errors.RequestTooLarge.TEXT)],
    ids=["missing", "large"],
)
def test_a_refused_put_leaves_no_lease(keys: Keys, flags: list[str], value: bytes, error: str) -> None:
    before = set(keys.client.lease_ids())
    result = keys.run("put", keys.prefix + "k", "--ttl", "10m", *flags, stdin=value)
    assert result == (1, b"", f"Error: {error}\n")
    assert set(keys.client.lease_ids()) <= before


def test_a_user_who_may_not_write_the_key_leaves_no_lease(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path, flags=CHEAP) as endpoint:
        run = partial(raftctl, "--endpoints", endpoint, *LONG_TIMEOUTS)
        for line in ("user add root:s3cret", "user add guest:s3cret", "auth enable"):
            assert run(*line.split()).status == 0
        result = run("--user", "guest:s3cret", "put", "k", "v", "--ttl", "10m")
        assert result == (1, b"", f"Error: {errors.PermissionDenied.TEXT}\n")
        assert run("--user", "root:s3cret", "lease", "list").stdout == b"found 0 leases\n"


@pytest.mark.parametrize(
    ("line", "status", "error"),
    [
        ("put k v --ttl 10m --lease 1", 128, "cannot be used with --lease"),
        ("put k v --ttl 10m --ignore-lease", 128, "cannot be used with --lease or --ignore-lease"),
        ("put --ttl 10m -f -", 128, "--filename cannot be used with"),
        ("put k v --ttl 10m --ignore-value", 128, "omit VALUE"),
        ("put k v --ttl 10m -w table", 4, "not supported"),
        ("put k v --ttl 0", 1, "give a positive duration"),
        ("put k v --ttl -5s", 1, "not a duration"),
        ("txn", 3, "unknown flag --ttl"),
    ],
)
def test_invalid_arguments_are_refused_before_any_call(keys: Keys, line: str, status: int, error: str) -> None:
    with Interceptor(keys.endpoint) as proxy:
        result = keys.run(*line.split(), stdin=b"\nput k v --ttl 10m\n\n\n", endpoint=proxy.endpoint)
    assert (result.status, proxy.calls) == (status, {})
    assert error in result.stderr


@pytest.mark.parametrize("reported", ["lost", "no space"])
def test_a_key_that_was_written_survives_an_error(keys: Keys, reported: str) -> None:
    with Interceptor(keys.endpoint, rpcs.PUT.path) as proxy:
        if reported == "no space":
            # etcd reports this after the write, if the quota has filled since the request arrived.
            proxy.error = (grpc.StatusCode.RESOURCE_EXHAUSTED, errors.NoSpace.TEXT)
        proxy.intercept(b"", lambda send: send())
        result = keys.run("put", keys.prefix + "k", "v", "--ttl", "10m", endpoint=proxy.endpoint)
    assert (result.status, result.stdout, keys.values()) == (1, b"", {"k": b"v"})
    assert f"lease {lease_of(keys):016x} was not revoked" in result.stderr


def test_a_put_that_arrives_after_its_connection_broke_finds_its_lease(keys: Keys) -> None:
    delayed: list[Send] = []
    with Interceptor(keys.endpoint, rpcs.PUT.path) as proxy:
        proxy.intercept(b"", delayed.append)
        result = keys.run("put", keys.prefix + "k", "v", "--ttl", "10m", endpoint=proxy.endpoint)
        delayed[0]()
    assert "it may have taken effect" in result.stderr
    assert f"lease {lease_of(keys):016x} was not revoked" in result.stderr


def test_a_lost_grant_is_not_reported_as_a_put_that_may_have_happened(keys: Keys) -> None:
    with Interceptor(keys.endpoint, rpcs.LEASE_GRANT.path) as proxy:
        proxy.intercept(b"", lambda send: send())
        result = keys.run("put", keys.prefix + "k", "v", "--ttl", "10m", endpoint=proxy.endpoint)
    assert (result.status, keys.values()) == (1, {})
    assert result.stderr.startswith("Error: could not grant a lease, so the key was not written")


def test_ctrl_c_keeps_a_key_that_was_written(keys: Keys) -> None:
    written, ended = threading.Event(), threading.Event()
    with Interceptor(keys.endpoint, rpcs.PUT.path) as proxy:
        proxy.intercept(b"", lambda send: (send(), written.set(), ended.wait(BOUND_SECONDS)))
        command = [stand_in.raftctl(), "--endpoints", proxy.endpoint, *LONG_TIMEOUTS]
        command += ["put", keys.prefix + "k", "v", "--ttl", "10m"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment()) as running:
            try:
                assert written.wait(BOUND_SECONDS)
                running.send_signal(signal.SIGINT)
                _, stderr = running.communicate(timeout=BOUND_SECONDS)
            finally:
                ended.set()
                running.kill()
    assert running.returncode == -signal.SIGINT
    assert f"lease {lease_of(keys):016x} was not revoked" in stderr
