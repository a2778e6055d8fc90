"""h2spec, the conformance suite of HTTP/2, on the client port of a member."""

import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from xml.etree import ElementTree

import pytest

from raftkv.client.tls import ClientTls
from tests.support.certificates import Authority
from tests.support.go_programs import program
from tests.support.processes import ATTEMPTS, Cluster, retry

VERSION = "v2.2.1+incompatible"
"""Version of the module of h2spec 2.6.0."""
CASES = 146
OBSOLETE = {
    # Frames on a closed stream may be discarded (RFC 9113, section 5.1).
    *("http2/5.1/8", "http2/5.1/9", "http2/5.1/11", "http2/5.1/12"),
    # A stream that depends on itself: priorities are deprecated (section 5.3.2).
    *("http2/5.3.1/1", "http2/5.3.1/2"),
}
"""Cases that may fail, because they test rules of RFC 7540 that RFC 9113 no longer has."""
INVALID_PREFACE = "http2/3.5/2"
"""Without TLS, the port also serves HTTP/1.1, and answers this case with status 400."""


class H2spec:
    """Runs h2spec against one port."""

    def __init__(self, directory: Path, *flags: str) -> None:
        pins = Path(__file__).parent / "data" / "h2spec"
        h2spec = program("github.com/summerwind/h2spec", VERSION, "cmd/h2spec", pinned_by=pins)
        self._report = directory / "report.xml"
        self._command = [h2spec, "--strict", "--junit-report", self._report, *flags]

    def failures(self) -> set[str]:
        """Run all cases, and return the names of those that failed."""
        done = self._run()
        cases = {
            f"{suite.get('package')}/{number}": {result.tag for result in case}
            for suite in ElementTree.parse(self._report).iter("testsuite")
            for number, case in enumerate(suite.iter("testcase"), 1)
        }
        assert len(cases) == CASES, done.stdout
        assert not any("skipped" in results for results in cases.values()), done.stdout
        return {name for name, results in cases.items() if results}

    def check(self, case: str) -> None:
        """Run one case with a long timeout, and fail unless it passes."""
        done = self._run("--timeout", "10", case)
        assert "1 tests, 1 passed" in done.stdout, done.stdout + done.stderr

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self._command, *arguments], capture_output=True, text=True, timeout=600, check=False)


@pytest.fixture
def h2spec(tmp_path: Path, tls: bool) -> Iterator[H2spec]:
    """h2spec for a running member. It can only test the limit on streams if that is low."""
    cluster = Cluster(tmp_path, 1, "--max-concurrent-streams", "100")
    (member,) = cluster.members
    flags = ["--host", "127.0.0.1", "--port", member.endpoint.rpartition(":")[2]]
    if tls:
        authority = Authority(tmp_path / "pki")
        certificate, key = authority.issue("member")
        member.arguments += ["--cert-file", str(certificate), "--key-file", str(key)]
        for flag in ("--listen-client-urls", "--advertise-client-urls"):
            member.set_flag(flag, f"https://{member.endpoint}")
        cluster.credentials = {"tls": ClientTls(ca=authority.file)}
        flags += ["--tls", "--insecure"]
    suite = H2spec(tmp_path, *flags)
    try:
        cluster.start()
        yield suite
    finally:
        cluster.kill()


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
def test_only_obsolete_cases_fail(h2spec: H2spec, tls: bool) -> None:
    expected = OBSOLETE if tls else OBSOLETE | {INVALID_PREFACE}
    # Some cases assume that their second frame arrives before the response to the first, and all wait for only 2 s.
    for case in sorted(h2spec.failures() - expected):
        print(f"repeating {case}")
        retry(ATTEMPTS, partial(h2spec.check, case))
