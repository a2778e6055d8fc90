"""The guide's module for Django, beside gunicorn and in an application that uWSGI loads before it forks."""

import os
import re
import signal
import sysconfig

import pytest

from raftkv.testing import until
from tests.integration.embed.observing import (
    application,
    is_alive,
    member,
    member_pids,
    process_group,
    request,
    runs_with,
    supervisor_pid,
)
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, free_ports
from tests.support.programs.uwsgi import uwsgi

UWSGI = ["--enable-threads", "--need-app", "--home", "/usr"]


@pytest.fixture
def shop(root, tmp_path, monkeypatch):
    """A directory with the guide's project."""
    (tmp_path / "shop").mkdir()
    guide = (ROOT / "docs/embed.md").read_text()
    for name, code in re.findall(r"^```python\n# (shop/\w+\.py)\n(.*?)^```$", guide, re.MULTILINE | re.DOTALL):
        data = f'"{root}/data", client_options={{"timeout": {CALL_SECONDS}}}'
        (tmp_path / name).write_text(code.replace('"/var/lib/shop/raftkv"', data))
    (tmp_path / "shop/__init__.py").touch()
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{sysconfig.get_path('platlib')}", prepend=os.pathsep)
    return tmp_path


TASK = """
import pathlib, time
from shop.store import client
with client.lock("report", ttl=600, owner="task") as held:
    while not pathlib.Path("go").exists():
        time.sleep(0.05)
    client.put("report", "done", fence=held)
"""
WSGI = """
import os, shop.store
def application(_, start_response):
    start_response("200 OK", [])
    return [f"{os.getpid()} {shop.store.client.lock('report').owner()}".encode()]
"""


def test_a_process_of_its_own_finishes_its_task_through_a_reload_of_gunicorn(root, shop):
    def owner_seen_by_a_worker(other_than=b""):
        response = request(port) or b""
        return response != other_than and response.endswith(b" task") and response

    for name, code in (("task", TASK), ("wsgi", WSGI)):
        (shop / f"shop/{name}.py").write_text(code)
    (port,) = free_ports(1)
    with (
        application(shop, "-m", "gunicorn", "--preload", "--bind", f"127.0.0.1:{port}", "shop.wsgi") as server,
        application(shop, "-m", "shop.task") as task,
    ):
        before = until(owner_seen_by_a_worker, "gunicorn sees the task")
        server.send_signal(signal.SIGHUP)
        until(lambda: owner_seen_by_a_worker(other_than=before), "gunicorn has a new worker")
        (shop / "go").touch()
        assert task.wait(CALL_SECONDS) == 0
        with member(root / "data") as client:
            assert client.get("report").version == 1
        assert len(member_pids(root / "data")) == 1


@pytest.mark.parametrize("option", ["--master", "--processes=1"])
def test_an_idle_worker_of_uwsgi_supervises_the_member_and_its_master_has_no_thread(root, shop, option):
    code = """
import sys, shop.store
threads = len(sys._current_frames())
def application(_, start_response):
    start_response("200 OK", [])
    return [b"%d" % threads]
"""
    data, (port,) = root / "data", free_ports(1)
    with process_group(shop, [uwsgi(), *UWSGI, option, "--http-socket", f"127.0.0.1:{port}", "--eval", code]):
        assert until(lambda: request(port), "a worker responds") == b"1"
        (first,) = member_pids(data)
        os.kill(supervisor_pid(data), signal.SIGKILL)
        until(lambda: not is_alive(first) and runs_with(data, ""), "the worker has started the member again")
