"""h2spec, the conformance suite of HTTP/2, on the client port of a member."""

import subprocess
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

import pytest

from raftkv.client._core.tls import ClientTls
from tests.support.certificates import Authority
from tests.support.programs.go_programs import program
from tests.support.programs.processes import cluster

VERSION = "v2.2.1+incompatible"
"""Version of the module of h2spec 2.6.0."""
CASES = 146
CASE_SECONDS = 5
"""Time for which a case waits for a frame. Three of the obsolete cases use all of it."""
OBSOLETE = {
    # Frames on a closed stream may be discarded (RFC 9113, section 5.1).
    *("http2/5.1/8", "http2/5.1/9", "http2/5.1/11", "http2/5.1/12"),
    # A stream that depends on itself: priorities are deprecated (section 5.3.2).
    *("http2/5.3.1/1", "http2/5.3.1/2"),
}
"""Cases that may fail, because they test rules of RFC 7540 that RFC 9113 no longer has."""
RACY = {"http2/5.1/5", "http2/6.1/2"}
"""Cases that send DATA after the end of a request. If the response closes the stream first, they equal 5.1/11.
tests/unit/transport/http/test_connection.py tests their rule without that race."""
INVALID_PREFACE = "http2/3.5/2"
"""Without TLS, the port also serves HTTP/1.1, and answers this case with status 400."""


def failures(report: Path, *flags: str) -> tuple[set[str], str]:
    """Run all cases of h2spec once. Return the names of those that failed, and its output."""
    pins = Path(__file__).with_name("h2spec")
    h2spec = program("github.com/summerwind/h2spec", VERSION, "cmd/h2spec", pinned_by=pins)
    command = [str(h2spec), "--strict", "--timeout", str(CASE_SECONDS), "--junit-report", str(report), *flags]
    output = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False).stdout
    cases = {
        f"{suite.get('package')}/{number}": {result.tag for result in case}
        for suite in ElementTree.parse(report).iter("testsuite")
        for number, case in enumerate(suite.iter("testcase"), 1)
    }
    assert len(cases) == CASES, output
    assert not any("skipped" in results for results in cases.values()), output
    return {name for name, results in cases.items() if results}, output


@pytest.fixture
def target(tmp_path: Path, tls: bool) -> Iterator[list[str]]:
    """The flags of h2spec for a running member. h2spec can only test the limit on streams if that is low."""
    flags, trust = ["--max-concurrent-streams", "100"], None
    if tls:
        authority = Authority(tmp_path / "pki")
        certificate, key = authority.issue("member")
        flags += ["--cert-file", str(certificate), "--key-file", str(key)]
        trust = ClientTls(ca=authority.file)
    with cluster(tmp_path, 1, *flags, tls=trust) as running:
        host, _, port = running.endpoints.rpartition(":")
        yield ["--host", host, "--port", port, *(["--tls", "--insecure"] if tls else [])]


@pytest.mark.parametrize("tls", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["plain", "tls"])
def test_only_obsolete_cases_fail(tmp_path: Path, target: list[str], tls: bool) -> None:
    expected = OBSOLETE | RACY | (set() if tls else {INVALID_PREFACE})
    failed, output = failures(tmp_path / "report.xml", *target)
    assert failed <= expected, output
