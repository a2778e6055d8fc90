"""docker-compose.yml and the image, with a Docker engine. Only soak tests use the compiled image."""

import errno
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from raftkv.testing import until
from tests.support.folders import manage
from tests.support.paths import ROOT
from tests.support.programs.compose import LONG_TIMEOUTS, Project, built_image, compiled, engine, project, run

__all__ = ["compiled", "engine"]
"""Fixtures, which pytest finds by their names."""

pytestmark = pytest.mark.timeout(1800)


@pytest.fixture(scope="module")
def plain(engine: dict[str, str]) -> Iterator[dict[str, str]]:
    """The environment for compose, with an image in plain Python."""
    with built_image(engine, "RAFTKV_PURE=1") as env:
        yield env


def test_every_member_compacts_its_history() -> None:
    services = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"].values()
    # The settings of the profile `tls` are generated.
    variables = [service["environment"] for service in services if service["profiles"] != ["tls"]]
    assert {one.get("RAFTKV_AUTO_COMPACTION_RETENTION") for one in variables} == {"1h"}


@pytest.mark.soak
@pytest.mark.parametrize(("count", "wanted"), [(3, r"^/registry/hello\nworld$"), (5, r"(^.*five-[a-e]:2380.*\n){5}")])
def test_the_commands_of_the_readme(compiled: dict[str, str], count: int, wanted: str) -> None:
    """The commands run without pauses. `--build` finds the layers that the fixture has built, and needs no network."""
    lines = re.findall(r"^docker compose (.*)$", (ROOT / "README.md").read_text(), re.MULTILINE)
    profile = ["--profile", "five"] if count == 5 else []
    up, *uses, down = (shlex.split(line, comments=True) for line in lines if ("five" in line) == bool(profile))
    compose = Project(compiled)
    try:
        compose(*up)
        printed = ""
        for words in uses:
            # The test has no terminal.
            words.insert(words.index("exec") + 1, "-T")
            printed += compose(*words)
        assert re.search(wanted, printed, re.MULTILINE), printed
        assert len(compose(*profile, "ps", "-q").split()) == count
        compose(*down)
        assert compose(*profile, "ps", "-a", "-q").split() == []
    finally:
        compose(*profile, "down", "-v", "-t", "10")


def test_three_members_keep_serving_without_their_leader(plain: dict[str, str]) -> None:
    services = ("a", "b", "c")
    with project(plain) as compose:
        compose.wait_healthy(*services)
        assert len(compose("ps", "-q").split()) == 3
        assert compose.raftctl("a", "put", "/registry/hello", "world") == "OK\n"
        with pytest.raises(AssertionError, match="Read-only file system"):
            compose.execute("a", "touch", "/opt/raftkv/x")
        assert compose.execute("a", "id", "-u") == "2379\n", "members do not run as root"
        leader = compose.leader(*services)
        others = [service for service in services if service != leader]
        compose("stop", leader)
        for service in others:
            assert compose.raftctl(service, "get", "/registry/hello") == "/registry/hello\nworld\n"
        assert compose.raftctl(others[0], "put", "/registry/hello", "again") == "OK\n"
        compose("start", leader)
        compose.wait_healthy(leader)
        assert compose.raftctl(leader, "get", "/registry/hello") == "/registry/hello\nagain\n"
        # All containers are replaced at once but keep their volumes, so the data must be on disk.
        compose("up", "-d", "--no-build", "--force-recreate")
        compose.wait_healthy(*services)
        assert compose.raftctl("a", "get", "/registry/hello") == "/registry/hello\nagain\n"


@pytest.mark.soak
def test_three_members_verify_their_archive_and_are_restored_from_it(plain: dict[str, str]) -> None:
    services, url = ("a", "b", "c"), "file:///backup"
    with project(plain | {"RAFTKV_BACKUP_URL": url}) as compose:
        compose.wait_healthy(*services)
        compose.raftctl("a", "put", "/registry/hello", "world")
        until(lambda: "-verified-" in compose.execute("a", "ls", "/backup"), "it is verified", seconds=300, pause=2)
        compose.replace_members(*services, RAFTKV_RESTORE_FROM=url)
        compose.wait_healthy(*services)
        assert compose.raftctl("b", "get", "/registry/hello") == "/registry/hello\nworld\n"


@pytest.mark.soak
def test_the_five_profile_starts_five_members(compiled: dict[str, str]) -> None:
    services = tuple(f"five-{letter}" for letter in "abcde")
    with project(compiled, "--profile", "five") as compose:
        compose.wait_healthy(*services)
        assert len(compose("ps", "-q").split()) == 5
        assert len(compose.raftctl("five-a", "member", "list").splitlines()) == 5
        compose("stop", "five-a", "five-b")
        assert compose.raftctl("five-c", "put", "k", "v") == "OK\n"
        assert compose.raftctl("five-e", "get", "k") == "k\nv\n"


@pytest.mark.soak
def test_the_tls_profile_starts_three_members_with_tls(plain: dict[str, str], tmp_path: Path) -> None:
    """This does not wait for the health check, which fails on a busy machine. A request with a long timeout proves
    the same."""
    init, chmod = re.findall(r"(?m)^#   (raftctl cluster .*|chmod .*)", (ROOT / "docker-compose.yml").read_text())
    subprocess.run(f"{sys.executable} -m {init} && {chmod}", shell=True, cwd=tmp_path, check=True, timeout=60)
    folders = tmp_path / "raftkv-cluster"
    with project(plain | {"RAFTKV_FOLDERS": str(folders)}, "--profile", "tls") as compose:
        assert compose.raftctl("tls-a", "put", "k", "v") == "OK\n"
        for service in ("tls-a", "tls-b", "tls-c"):
            endpoint = ("--endpoints", f"https://{service}:2379")
            assert compose.raftctl("tls-a", *endpoint, "get", "k") == "k\nv\n"
        for untrusted in (["--endpoints", "http://localhost:2379"], ["--cert", "", "--key", ""]):
            with pytest.raises(AssertionError):
                compose.raftctl("tls-a", *untrusted, "--command-timeout", "2s", "get", "k")
        with pytest.raises(AssertionError, match="Read-only file system"):
            compose.execute("tls-a", "touch", "/opt/raftkv/x")
        compose.raftctl("tls-a", "user", "add", "root", "--no-password")
        compose.raftctl("tls-a", "auth", "enable")
        assert manage(folders, "renew").status == 0
        service = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]["tls-a"]
        compose.execute("tls-a", *service["healthcheck"]["test"][1:])
        with pytest.raises(AssertionError, match="permission denied"):
            compose.raftctl("tls-a", "get", "k")


@pytest.mark.soak
def test_the_image_replaces_that_of_etcd(compiled: dict[str, str]) -> None:
    with project(compiled, "--file", "tests/interop/tools/etcd-compose.yml") as compose:
        compose.wait_healthy("etcd-0", "etcd-1", "etcd-2")
        for command in ("etcdctl", "raftctl"):
            assert compose.execute("etcd-0", command, "put", "/registry/hello", command) == "OK\n"
            assert compose.execute("etcd-2", command, "get", "/registry/hello").endswith(f"{command}\n")
        assert compose.execute("etcd-1", "ls", "/etcd-data").split()
        compose.execute("etcd-0", "etcdctl", "snapshot", "save", "/tmp/s.db")
        restore = ("snapshot", "restore", "/tmp/s.db", "--data-dir", "/tmp/restored")
        for command in (restore, ("defrag", "--data-dir", "/tmp/restored"), ("hashkv", "/tmp/s.db")):
            compose.execute("etcd-0", "etcdutl", *command)


@pytest.mark.soak
def test_the_image_is_compiled_and_can_run_plain_python(compiled: dict[str, str]) -> None:
    for pure, form in (("", "(compiled)"), ("1", "(plain Python)")):
        container = ("docker", "run", "--rm", "--network", "none", "--env", f"RAFTKV_PURE={pure}")
        assert form in run(*container, compiled["RAFTKV_IMAGE"], "raftkv", "--version", env=compiled)


def test_the_image_runs_without_settings(plain: dict[str, str]) -> None:
    image = plain["RAFTKV_IMAGE"]
    container = run("docker", "run", "--detach", "--network", "none", image, env=plain).strip()
    try:
        raftctl = ("docker", "exec", container, "raftctl", *LONG_TIMEOUTS)
        assert run(*raftctl, "put", "a", "1", env=plain) == "OK\n"
        assert "/data/member" in run("docker", "exec", container, "sh", "-c", "ls -d /data/member/wal", env=plain)
        # Like any address but localhost, this one reaches only a port that is bound to all addresses.
        probe = "import socket; print(*(socket.socket().connect_ex(('127.0.0.2', port)) for port in (2379, 2380)))"
        answers = run("docker", "exec", container, "python3", "-c", probe, env=plain)
        assert answers.split() == [str(errno.ECONNREFUSED)] * 2
    finally:
        run("docker", "rm", "--force", "--volumes", container, env=plain)
