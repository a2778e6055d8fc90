"""The life of a Django application whose copies run under gunicorn and uWSGI."""

import contextlib
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.embed import EmbeddedMember
from raftkv.testing import until
from tests.integration.embed.observing import (
    member,
    process_group,
    request,
    runs_with,
    supervisor_pid,
    wait_until_ended,
)
from tests.support.builders.lost_cluster import archived, shorten_silences
from tests.support.folders import manage, on_loopback, prepare
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.uwsgi import uwsgi

NEW = "--max-txn-ops=77"
SHOP = "tests.integration.embed.shop"


def release(path):
    """Create a virtualenv of uWSGI's Python that has the packages of this one."""
    python = f"python3.{sys.version_info.minor}"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", path], check=True, timeout=CALL_SECONDS)
    (path / f"lib/{python}/site-packages/tests.pth").write_text(sysconfig.get_path("platlib"))
    return path


class Copy:
    """One machine. Its web server has one worker; under uWSGI, that is forked after the application is loaded."""

    def __init__(self, root, name, server, stack):
        self.name, self.data, self._file, self._server = name, root / name, root / f"{name}.json", server
        self._stack, self._running = stack, contextlib.ExitStack()
        self.busy = threading.Lock()
        """Held during a request, so that a server is drained before it stops."""
        self.port = 0

    def configure(self, **options):
        common = {"data_dir": str(self.data), "grace": 600, "client_options": {"timeout": CALL_SECONDS}}
        self.options = common | options
        self._file.write_text(json.dumps(self.options))

    def deploy(self, venv):
        """Start a server from a virtualenv, and let it take over from the previous one."""
        running = self._stack.enter_context(contextlib.ExitStack())
        with socket.create_server(("127.0.0.1", 0)) as listener:
            fd, port = listener.fileno(), listener.getsockname()[1]
            if self._server == "uwsgi":
                options = f"--master --enable-threads --need-app --disable-logging -H {venv} --http-socket fd://{fd}"
                command = [uwsgi(), *options.split(), "--module", f"{SHOP}:create()"]
            else:
                options = f"--timeout 0 --no-control-socket -b fd://{fd} {SHOP}:create()"
                command = [venv / "bin/python", "-m", "gunicorn", *options.split()]
            self.master = running.enter_context(process_group(venv, command, [fd], SHOP=str(self._file)))
        if self.port:
            assert request(port, "/0")
        self.stop(port)
        self._running = running

    def stop(self, next_port=0):
        with self.busy:
            self.port = next_port
            self._running.close()

    def stop_member(self):
        os.kill(supervisor_pid(self.data), signal.SIGTERM)
        wait_until_ended(self.data)


class Customers:
    """Places orders at every copy that has a server."""

    def __init__(self, root, copies, stack):
        self._completed, self._numbers, self._done = root / "completed", itertools.count(1), threading.Event()
        self._completed.touch()
        self.orders, self.failures = {copy: [] for copy in copies}, []
        pool = stack.enter_context(ThreadPoolExecutor(len(copies)))
        stack.callback(self._done.set)
        for copy in copies:
            pool.submit(self._order, copy)

    def _order(self, copy):
        while not self._done.wait(0.1):
            with copy.busy:
                if copy.port:
                    number = next(self._numbers)
                    outcome = self.orders[copy] if request(copy.port, f"/{number}") == b"ordered" else self.failures
                    outcome.append(f"orders/{number}")

    def reports(self):
        return self._completed.read_text().split()

    def are_served(self, stage, copies, word=""):
        """Wait until each member runs with `word`, each copy has taken another order, and the job has run again."""
        until(lambda: all(runs_with(copy.data, word) for copy in copies), f"{stage}: the members are ready")
        orders, reports = {copy: len(self.orders[copy]) for copy in copies}, len(self.reports())
        until(lambda: all(len(self.orders[copy]) > old for copy, old in orders.items()), f"{stage}: orders go on")
        until(lambda: len(self.reports()) > reports, f"{stage}: the job runs")


@pytest.mark.parametrize(
    ("servers", "backup"),
    [("uwsgi gunicorn", "archive"), pytest.param("gunicorn uwsgi", "snapshot", marks=pytest.mark.soak)],
)
def test_a_django_application_needs_no_operator(root, tmp_path, servers, backup):
    uwsgi()
    first, second = release(tmp_path / "first"), release(tmp_path / "second")
    three, _, fourth = on_loopback(*"abcd").rpartition(",")
    folders = prepare(tmp_path / "folders", three)
    archive = f"file://{tmp_path}/archive"
    archiving = [f"--backup-url={archive}", "--backup-verify=false"]

    def configure(copies, *flags, **options):
        for copy in copies:
            copy.configure(folder=str(folders / "members" / copy.name), flags=[*archiving, *flags], **options)

    with contextlib.ExitStack() as outer, contextlib.ExitStack() as stack:
        a, b, c, d = (Copy(root, name, server, stack) for name, server in zip("abcd", 2 * servers.split(), strict=True))
        customers = Customers(root, [a, b, c, d], outer)
        a.configure(name="a", flags=archiving)
        a.deploy(first)
        customers.are_served("one copy", [a])

        configure([a, b, c])
        a.master.send_signal(signal.SIGHUP)
        b.deploy(first)
        c.deploy(first)
        until(lambda: runs_with(a.data, "--peer-cert-file"), "the first copy has its peer port")
        EmbeddedMember.from_folder(**a.options, attach_only=True).reconcile(timeout=120)
        customers.are_served("three copies", [a, b, c])

        customers.failures.clear()
        configure([a, b, c], NEW)
        for copy in (a, b, c):
            copy.master.send_signal(signal.SIGHUP)
        customers.are_served("a changed setting", [a, b, c], NEW)

        for copy in (a, b, c):
            copy.deploy(second)
        shutil.rmtree(first)
        customers.are_served("a new virtualenv", [a, b, c], f"{second}/bin/python")
        assert not customers.failures, "calls wait during a deployment"

        a.data.rename(root / "lost")
        shutil.rmtree(root / "lost", ignore_errors=True)
        customers.are_served("a lost directory", [a, b, c], NEW)

        c.stop()
        c.stop_member()
        for change in (("revoke", "c"), ("add", fourth, "--folder-only")):
            done = manage(folders, *change)
            assert done.status == 0, done.stderr
        configure([a, b, d], NEW)
        d.deploy(second)
        EmbeddedMember.from_folder(**a.options, attach_only=True).reconcile(remove=["c"], timeout=120)
        customers.are_served("a replaced copy", [a, b, d])

        for copy in (a, b, d):
            copy.stop()
        with member(a.data, attach_only=True) as client:
            # The backups must be complete. After this read, the member has all acknowledged writes.
            archived(archive, client.range(prefix="orders/", limit=1).revision)
            client.admin.save_snapshot(tmp_path / "backup.db", timeout=CALL_SECONDS)
        for copy in (a, b, d):
            copy.stop_member()
            shutil.rmtree(copy.data)
        shorten_silences(archive)
        restore = {
            "archive": [f"--restore-from={archive}"],
            "snapshot": [f"--restore-from={tmp_path}/backup.db", "--restore-start-revision=1000000"],
        }[backup]
        configure([a, b, d], *restore)
        for copy in (a, b, d):
            copy.deploy(second)
        customers.are_served("a restore", [a, b, d])

    with member(d.data, attach_only=True) as client:
        reports = {item.key: item.version for item in client.scan("reports/")}
        assert {key for keys in customers.orders.values() for key in keys} <= {
            one.key for one in client.scan("orders/")
        }
    assert set(reports.values()) == {1}
    assert len(customers.reports()) == len(reports.keys() & customers.reports())
