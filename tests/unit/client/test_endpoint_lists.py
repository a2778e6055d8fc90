"""Lists of endpoints as people type and save them, and variables from files with CRLF."""

import random
import re
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.client._core import credentials
from raftkv.client._core.endpoints import targets

LISTS = ['"a:1","b:2"', 'a:1, "http://b:2"', "a:1\nb:2\n", "\ufeffa:1,\r\n\r\n  b:2\r\n", "a:1\rb:2"]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in (credentials.CA, credentials.CERTIFICATE, credentials.KEY):
        (tmp_path / name).touch()
    return tmp_path


@pytest.mark.parametrize("text", LISTS)
def test_a_list_is_csv_on_any_number_of_lines(text: str, folder: Path) -> None:
    (folder / "endpoints").write_bytes(text.encode())
    listed, _ = credentials.read_credentials(folder)
    assert listed.isprintable()
    assert targets(text) == targets(listed) == ["a:1", "b:2"]


def test_the_lines_of_a_file_are_a_list() -> None:
    assert targets(["\ufeffa:1\r\n", "\r\n", "b:2"]) == ["a:1", "b:2"]


def test_the_path_of_a_socket_may_have_any_printable_character_or_byte() -> None:
    assert targets('"unix:/a, b",unix:/\udce9"') == ["unix:/a, b", 'unix:/\udce9"']


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('"a:1', "is not CSV"),
        ('"a:1"b:2', "is not CSV"),
        ('"http://a:1/,http://b:2/"', "put no quotes around the list"),
        ("http://a:1/ http://b:2/", "separate endpoints with commas"),
        ("a:1;b:2", "separate endpoints with commas"),
        ("a\x1b:1", "control character '\\x1b'"),
        ("a:\u0661", "has no port"),
        ("\udcff\udcfea:1", "not in the encoding UTF-8"),
    ],
)
def test_a_malformed_list_is_refused(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=re.escape(words)):
        targets(text)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        ("a:1".encode("utf-16"), "encoding UTF-8"),
        ("a:1".encode("utf-16-le"), "encoding UTF-8"),
        ("é:1".encode("latin-1"), "encoding UTF-8"),
        pytest.param(b"\n" * (credentials.MAX_ENDPOINTS_BYTES + 1), "longer than the limit", id="long"),
    ],
)
def test_the_error_for_a_folders_list_names_the_file(data: bytes, words: str, folder: Path) -> None:
    (folder / "endpoints").write_bytes(data)
    with pytest.raises(ValueError, match=f"endpoints'.*{words}"):
        credentials.read_credentials(folder)


@pytest.mark.parametrize("name", ["CACERT", "CREDENTIALS", "TLS_SERVER_NAME", "USER", "AUTH_JWT_TOKEN"])
def test_a_variable_with_a_control_character_is_refused(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(f"ETCDCTL_{name}", "x\r")
    with pytest.raises(ValueError, match=f"^ETCDCTL_{name}: .*CRLF"):
        Client()


def test_a_list_is_refused_or_no_endpoint_is_dropped() -> None:
    draw = random.Random(1)
    for _ in range(1000):
        forms = [draw.choice(("h{}:1", "http://h{}:1", "http://h{}:1/", '"h{}:1"')).format(n) for n in range(3)]
        separator = "".join(draw.choices(",\n\r \t;\"'\u3000\u2028", k=draw.randint(1, 2)))
        try:
            found = targets(separator.join(forms))
        except ValueError as error:
            assert str(error).isprintable()
        else:
            assert found == ["h0:1", "h1:1", "h2:1"], separator.join(forms)
