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
from tests.support.programs.postgres import postgres
from tests.support.programs.processes import CALL_SECONDS, free_ports
from tests.support.programs.uwsgi import uwsgi

UWSGI = ["--enable-threads", "--need-app", "--home", "/usr"]


@pytest.fixture
def shop(root, tmp_path, monkeypatch):
    """A directory with the guide's project, whose job runs every second."""
    (tmp_path / "shop").mkdir()
    guide = (ROOT / "docs/guides/embed.md").read_text()
    for name, code in re.findall(r"^```python\n# (shop/\w+\.py)\n(.*?)^```$", guide, re.MULTILINE | re.DOTALL):
        data = f'"{root}/data", client_options={{"timeout": {CALL_SECONDS}}}'
        (tmp_path / name).write_text(code.replace('"/var/lib/shop/raftkv"', data).replace("@daily", "* * * * * *"))
    (tmp_path / "shop/__init__.py").touch()
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{sysconfig.get_path('platlib')}", prepend=os.pathsep)
    return tmp_path


@pytest.fixture
def database(shop):
    """The project's PostgreSQL, with its tables. Django keeps its connections, which is the harder case."""
    with postgres() as server:
        options = {"HOST": str(server.directory), "NAME": "postgres", "USER": "postgres", "CONN_MAX_AGE": None}
        databases = {"default": {"ENGINE": "django.db.backends.postgresql", **options}}
        (shop / "shop/settings.py").write_text(f"INSTALLED_APPS = ['shop']\nDATABASES = {databases}\n")
        with application(shop, "-m", "django", "migrate", "--run-syncdb", "--settings", "shop.settings") as migration:
            assert migration.wait(CALL_SECONDS) == 0
        yield server


def check_reports_through_a_restart(database, read_log):
    def order(cents, revenue):
        database.query(f"INSERT INTO shop_order (placed, cents) VALUES (now(), {cents})")
        until(lambda: (revenue,) in database.query("SELECT cents FROM shop_report"), "a report has it", pause=0.3)

    order(100, revenue=100)
    database.stop()
    until(lambda: "OperationalError" in read_log(), "a failure is logged")
    database.start()
    order(20, revenue=120)


def test_the_lines_for_django_outlast_a_restart_of_the_database(shop, database, capfd):
    with application(shop, "-m", "shop.worker"):
        check_reports_through_a_restart(database, lambda: capfd.readouterr().err)


SLOW_MODELS = """
import pathlib, time
class Report:
    def write(due):
        with open("runs", "a") as runs:
            print(due.isoformat(), file=runs)
        while not pathlib.Path("go").exists():
            time.sleep(0.05)
"""
WSGI = """
import os, shop.store
def application(_, start_response):
    start_response("200 OK", [])
    return [b"%d %d" % (os.getpid(), shop.store.client.schedule("report").status().current.attempts)]
"""


def test_the_worker_program_finishes_its_job_through_a_reload_of_gunicorn_and_sigterm(root, shop, capfd):
    for name, code in (("settings", ""), ("models", SLOW_MODELS), ("wsgi", WSGI)):
        (shop / f"shop/{name}.py").write_text(code)
    runs, (port,) = shop / "runs", free_ports(1)
    with (
        application(shop, "-m", "gunicorn", "--preload", "--bind", f"127.0.0.1:{port}", "shop.wsgi") as server,
        application(shop, "-m", "shop.worker") as worker,
    ):
        until(runs.exists, "the job has begun")
        before = until(lambda: request(port), "gunicorn sees the job")
        server.send_signal(signal.SIGHUP)
        until(lambda: request(port) not in (None, before), "gunicorn has a new worker")
        worker.terminate()
        until(lambda: "waits for" in capfd.readouterr().err, "the worker waits for its job")
        (shop / "go").touch()
        assert worker.wait(CALL_SECONDS) == 0
        with member(root / "data") as client:
            success = client.schedule("report").status().last_success
        assert (runs.read_text().split(), success.attempts) == ([success.due.isoformat()], 1)
        assert len(member_pids(root / "data")) == 1


def test_the_lines_for_celery_lose_no_report_in_a_restart_of_the_database(shop, database):
    # A child process sends the retries, so the broker cannot be in memory.
    (shop / "broker").mkdir()
    options = {"data_folder_in": "broker", "data_folder_out": "broker", "polling_interval": 0.1}
    (shop / "config.py").write_text(f"broker_transport_options = {options}\nworker_prefetch_multiplier = 0\n")
    command = ["-m", "celery", "-A", "shop.tasks", "worker", "--concurrency=1", "--loglevel=info", "--logfile=log"]
    log = shop / "log"
    with application(shop, *command, CELERY_BROKER_URL="filesystem://", CELERY_CONFIG_MODULE="config"):
        check_reports_through_a_restart(database, log.read_text)
        task = re.search(r"(\[[\w-]+\]) retry: .*OperationalError", log.read_text())[1]
        until(lambda: f"{task} succeeded" in log.read_text(), "the task that failed has succeeded")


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
