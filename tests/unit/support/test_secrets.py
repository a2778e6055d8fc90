"""The search for secrets in the output of all tests finds secrets that are logged on purpose.

Guarantees: no-secrets.
"""

import logging
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from raftkv.testing import Ports, Program
from raftkv.testing.addresses import Address
from tests.support import secrets
from tests.support.paths import ROOT
from tests.support.programs import zygote
from tests.support.programs.processes import Cluster, Process, free_ports
from tests.support.programs.raftctl import BOUND_SECONDS, raftctl

FAKE = """
import http.server, sys
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'm{key="hunter2"} 1')
    def log_message(self, *words): pass
server = http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Page)
print("listening", file=sys.stderr, flush=True)
print(sys.argv[2], file=sys.stderr, flush=True)
server.serve_forever()
"""


class Fake(Process):
    """A process that logs the given text and has a metrics page with a secret."""

    def __init__(self, directory: Path, text: str) -> None:
        client, peer = free_ports(2)
        program = Program([sys.executable, "-c", FAKE, str(client), text])
        super().__init__("m0", directory, Address(Ports(client, peer)), program=program)

    def await_output(self) -> None:
        while self.log().count("\n") < 2:
            assert self.running(), self.log()


def found_secrets() -> str:
    with pytest.raises(AssertionError) as found:
        secrets.check_found()
    secrets.check_found()
    return str(found.value)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["kill", "stop"])
def test_the_log_of_a_member_is_searched_when_it_ends(end: str, tmp_path: Path) -> None:
    member = Fake(tmp_path, "put value='s3cret'")
    member.start()
    member.await_output()
    if end == "kill":
        member.kill()
    else:
        with pytest.raises(AssertionError):
            member.stop()
    assert "m0.log of m0: put value='s3cret'" in found_secrets()
    member.kill()
    secrets.check_found()


@pytest.mark.slow
def test_the_metrics_of_a_member_are_searched_before_its_test_ends(tmp_path: Path) -> None:
    running = Cluster(tmp_path, 1)
    running.members[:] = [Fake(tmp_path, "harmless")]
    running.members[0].start()
    running.members[0].await_output()
    running.close()
    assert "the metrics of m0: m{key=" in found_secrets()


def test_a_random_secret_is_found_once_it_is_registered(tmp_path: Path) -> None:
    secrets.search("here", "says Zq0drawn")
    secrets.check_found()
    secrets.register("Zq0drawn")
    secrets.search("here", "says Zq0drawn")
    assert "here: says Zq0drawn" in found_secrets()
    with pytest.raises(AssertionError, match="too short"):
        secrets.register("short")


def test_log_records_of_the_test_process_are_searched(caplog: pytest.LogCaptureFixture) -> None:
    logger = logging.getLogger("raftkv.leaking")
    logger.warning("a value: %s", "s3cret")
    assert "a log line of raftkv.leaking: a value: s3cret" in found_secrets()
    logger.warning("fields", extra={"fields": {"value": "hunter2"}})
    assert "hunter2" in found_secrets()
    try:
        raise ValueError("correct horse")
    except ValueError:
        logger.exception("a traceback")
    assert "correct horse" in found_secrets()


@pytest.mark.slow
@pytest.mark.parametrize("run", [raftctl, zygote.raftctl])
def test_the_stderr_of_raftctl_is_searched(run: Any) -> None:
    assert run("s3cret").status
    assert "raftctl: " in found_secrets()


PLANTED = """
import logging
def test_revealing(): logging.warning("s3cret")
def test_harmless(): logging.warning("harmless")
"""


@pytest.mark.slow
def test_a_test_that_reveals_a_secret_fails(tmp_path: Path) -> None:
    (tmp_path / "test_planted.py").write_text(PLANTED)
    command = (sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", "--rootdir", str(tmp_path), str(tmp_path))
    clean = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    clean["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    done = subprocess.run(
        command, cwd=ROOT, env=clean, capture_output=True, text=True, timeout=BOUND_SECONDS, check=False
    )
    assert "2 passed, 1 error" in done.stdout, done.stdout + done.stderr
    assert "ERROR at teardown of test_revealing" in done.stdout
    assert "secrets were found in a log line of root: s3cret" in done.stdout
    assert done.returncode == 1


def test_passwords_in_tests_must_be_marked(tmp_path: Path) -> None:
    for words in (["--user", "ann:word"], ["--password", "word"], ["--user=ann:word"], ["--password=word"]):
        with pytest.raises(AssertionError, match="must contain one of"):
            raftctl(*words, "get", "a")
    with pytest.raises(AssertionError, match="must contain one of"):
        Fake(tmp_path, "").client(user="ann", password="word")
    for words in (["--user", "ann"], ["--user", "ann:s3cret"], ["--password=s3cret"]):
        secrets.check_markers(words)
