"""After a fork, clients work in the child or raise an error. What the parent holds remains its own.

Guarantees: safe-client.
"""

import os
import re
import signal
import socket
import subprocess
import sysconfig
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.integration.client.programs import WAIT_SECONDS, eventually, forks, greenlets, run, started
from tests.support.paths import PYTHONPATH, ROOT
from tests.support.programs.processes import STABLE_LEADER, Process, cluster, free_ports
from tests.support.programs.servers import serve
from tests.support.programs.uwsgi import uwsgi

GUIDE = (ROOT / "docs" / "client.md").read_text()


def example(section: str) -> str:
    return re.search(rf"^## {section}\n.*?^```python\n(.*?)^```$", GUIDE, re.MULTILINE | re.DOTALL)[1]


GEVENT = example("gevent")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoint of raftkv, for tests in which the kind of server does not matter."""
    with serve("raftkv", tmp_path_factory.mktemp("server")) as endpoint:
        yield endpoint


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Process]:
    """A member that the test may freeze."""
    with cluster(tmp_path, 1, *STABLE_LEADER) as running:
        yield running.members[0]


@pytest.fixture(params=["", GEVENT], ids=["threads", "gevent"])
def first(request: pytest.FixtureRequest) -> str:
    """The first lines of a program."""
    return request.param


def test_the_example_of_the_guide_runs(live: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCTL_ENDPOINTS", live)
    code = example("Forks")
    with started("-c", code) as process:
        assert process.communicate(timeout=WAIT_SECONDS)[0].splitlines() == re.findall(r"print\(.*\)  # (.*)", code)


def test_the_first_client_installs_the_hook() -> None:
    code = """
from raftkv.system import processes
processes.register_at_fork = lambda **hooks: print("installed")
from raftkv.client import Client
print("imported")
Client("localhost:1"), Client("localhost:1")
"""
    with started("-c", code) as process:
        assert process.communicate(timeout=WAIT_SECONDS)[0].split() == ["imported", "installed"]


def test_inherited_handles_raise_in_the_child_and_go_on_in_the_parent(live: str, prefix: str, first: str) -> None:
    assert run(forks.handles, live, prefix, first=first) == "the parent goes on\n"


def test_a_watch_stays_with_the_thread_that_is_reading_it(server: str, prefix: str) -> None:
    run(forks.reading, server, prefix)


def test_a_child_does_not_renew_an_inherited_lease(server: str, prefix: str, first: str) -> None:
    run(forks.orphan, server, prefix, first=first)


def test_multiprocessing_can_use_an_inherited_client(live: str, prefix: str) -> None:
    run(forks.pool, live, prefix)


@pytest.mark.parametrize("count", [20, pytest.param(1000, marks=pytest.mark.soak)])
def test_forks_do_not_disturb_the_calls_of_other_threads(server: str, prefix: str, first: str, count: int) -> None:
    print(run(forks.busy, server, prefix, count, first=first, seconds=800))


def test_a_loop_of_forks_does_not_cost_a_lease(server: str, prefix: str) -> None:
    run(forks.storm, server, prefix)


@pytest.mark.parametrize("count", [20, pytest.param(1000, marks=pytest.mark.soak)])
def test_a_signal_handler_may_fork_during_a_write(server: str, prefix: str, count: int) -> None:
    # grpcio logs that it is being called during the fork.
    print(run(forks.in_handler, server, prefix, count, quiet=False, seconds=800))


def test_a_fork_repeats_a_slow_read_and_never_cancels_a_write(member: Process, prefix: str) -> None:
    run(forks.frozen, member.endpoint, prefix, member.pid, quiet=False)


def test_forks_without_connections_and_subprocesses_cost_nothing(server: str, prefix: str) -> None:
    run(forks.undisturbed, server, prefix)


@pytest.mark.parametrize("count", [2, pytest.param(500, marks=pytest.mark.soak)])
def test_a_child_works_beside_an_idle_channel_of_another_library(server: str, prefix: str, count: int) -> None:
    run(forks.foreign, server, prefix, count, quiet=False, seconds=800)


def test_an_async_client_works_in_the_child_unless_its_event_loop_forks_while_it_is_busy(
    server: str, prefix: str
) -> None:
    run(forks.asynchronous, server, prefix, quiet=False)


@pytest.mark.parametrize(("worker", "patched"), [("sync", False), ("gevent", True), ("gevent", False)])
def test_the_workers_of_gunicorn_use_a_preloaded_client(server: str, prefix: str, worker: str, patched: bool) -> None:
    code = f"{GEVENT if patched else ''}\nfrom gunicorn.app.wsgiapp import run\nrun()"
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = f"--preload --workers 2 --max-requests 2 --timeout 0 --no-control-socket -k {worker} -b {address}"
    # A worker that is still booting misses SIGTERM.
    options += " --graceful-timeout 1"
    application = f"tests.integration.client.programs.web:create({server!r}, {prefix!r})"
    workers = set()

    def request() -> bool:
        try:
            with urllib.request.urlopen(f"http://{address}", timeout=WAIT_SECONDS) as response:
                pid, lost = response.read().split()
        except urllib.error.HTTPError:
            raise
        except OSError:
            return False
        assert lost == b"True"
        workers.add(pid)
        return len(workers) > 2

    with started("-c", code, *options.split(), application, quiet=False) as master, Client(server) as client:
        eventually(request, lambda: workers)
        assert client.count(prefix + "master/", timeout=WAIT_SECONDS) == 1
        master.send_signal(signal.SIGTERM)


@pytest.mark.parametrize("option", ["--single-interpreter", "--py-call-uwsgi-fork-hooks"])
def test_the_workers_of_uwsgi_notice_a_fork_without_hooks(server: str, prefix: str, option: str) -> None:
    program = uwsgi()
    code = "from tests.integration.client.programs import web\n"
    code += f"application = web.create_without_threads({server!r}, {prefix!r})"
    options = f"--master --enable-threads --max-requests 1 --min-worker-lifetime 0 --home /usr {option}"
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([PYTHONPATH, sysconfig.get_path("platlib")])}
    with socket.create_server(("127.0.0.1", 0)) as listener, Client(server, timeout=WAIT_SECONDS) as client:
        client.put(prefix + "k", "old")
        command = [program, *options.split(), "--http-socket", f"fd://{listener.fileno()}", "--eval", code]
        with subprocess.Popen(command, env=environment, pass_fds=[listener.fileno()], start_new_session=True) as master:
            try:
                # The second worker is forked from a master whose mirror has the old value.
                for value in ("old", "new"):
                    client.put(prefix + "k", value)
                    url = f"http://127.0.0.1:{listener.getsockname()[1]}"
                    with urllib.request.urlopen(url, timeout=WAIT_SECONDS) as response:
                        assert response.read().decode() == f"True {value} None"
            finally:
                os.killpg(master.pid, signal.SIGKILL)


def test_greenlets_that_wait_for_a_lock_do_not_block_others(live: str, prefix: str) -> None:
    run(greenlets.waiting_for_locks, live, prefix, first=GEVENT)


def test_greenlets_that_wait_for_a_member_do_not_block_others(server: str, member: Process, prefix: str) -> None:
    run(greenlets.waiting_for_a_member, server, prefix, member.endpoint, member.pid, first=GEVENT)
