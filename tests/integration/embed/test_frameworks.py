"""The guide's lines for Django and Celery, and an application that uWSGI loads before it forks."""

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
from tests.support.processes import CALL_SECONDS, free_ports
from tests.support.uwsgi import uwsgi

UWSGI = ["--enable-threads", "--need-app", "--home", "/usr"]


@pytest.fixture
def shop(root, tmp_path, monkeypatch):
    """A directory with the guide's project, whose job runs every second."""
    (tmp_path / "shop").mkdir()
    guide = (ROOT / "docs/guides/embed.md").read_text()
    for name, code in re.findall(r"^```python\n# (shop/\w+\.py)\n(.*?)^```$", guide, re.MULTILINE | re.DOTALL):
        data = f'"{root}/data", client_options={{"timeout": {CALL_SECONDS}}}'
        (tmp_path / name).write_text(code.replace('"/var/lib/shop/raftkv"', data).replace("every=60", "every=1"))
    (tmp_path / "shop/settings.py").touch()
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{sysconfig.get_path('platlib')}", prepend=os.pathsep)
    return tmp_path


def wait_for_key(data, key):
    until(lambda: runs_with(data, ""), "the member is ready")
    with member(data, attach_only=True) as client:
        until(lambda: client.get(key), f"{key} is written")


def test_the_lines_for_django(root, shop):
    options = f"--master --lazy-apps --http-socket {root}/http --module shop.wsgi"
    with process_group(shop, [uwsgi(), *UWSGI, *options.split()]):
        wait_for_key(root / "data", "last-report")


def test_the_lines_for_celery(root, shop):
    # This broker exists only inside the worker's main process, which also runs the schedule.
    with application(shop, "-m", "celery", "-A", "shop.tasks", "worker", "-c", "1", CELERY_BROKER_URL="memory://"):
        wait_for_key(root / "data", "last-invoice")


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
