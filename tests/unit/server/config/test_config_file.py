"""Configuration files as editors, templates and Go programs write them."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.server.config import Config, ConfigError, config_file, generated
from raftkv.server.config.flags import FLAGS, PUBLIC, SETTINGS, parse

type Read = Callable[[str | bytes], Config]
DURATIONS = [flag for flag in PUBLIC if FLAGS[flag].metavar == "DURATION"]


@pytest.fixture
def read(tmp_path: Path) -> Read:
    def read(content: str | bytes) -> Config:
        (tmp_path / "n.yaml").write_bytes(content.encode() if isinstance(content, str) else content)
        return parse([f"--config-file={tmp_path}/n.yaml"], {})

    return read


@pytest.mark.parametrize(
    "content",
    [
        "name:\tn1\n",
        json.dumps({"name": "n1"}, indent="\t"),
        "name: n1\n---\n",
        "---\n---\nname: n1\n...\n",
        "\ufeffname: n1\r\n",
        "\ufeffname: n1\r\n".encode("utf-16-le"),
        "\ufeffname: n1\r\n".encode("utf-16-be"),
        '{"name": "n1"}'.encode("utf-16"),
        "<<: {name: n1}\n",
        "Name: n1\n",
        "name: [n1]\n",
    ],
    ids=repr,
)
def test_a_file_is_read_as_by_etcd(read: Read, content: str | bytes) -> None:
    assert read(content) == parse(["--name=n1"], {})


def test_sections_can_be_merged(read: Read) -> None:
    config = read("client-transport-security: &tls {cert-file: c, key-file: k}\npeer-transport-security:\n  <<: *tls\n")
    assert (config.cert_file, config.peer_cert_file, config.peer_key_file) == ("c", "c", "k")


@pytest.mark.parametrize(
    "text", ["8.589934592e+09", "8589934592.0", "8_589_934_592", "0x200000000", "0100000000000", "0b1" + "0" * 33]
)
def test_numbers_are_read_as_by_etcd(read: Read, text: str) -> None:
    assert read(f"quota-backend-bytes: {text}").quota_backend_bytes == 8 << 30
    assert read(f"corrupt-check-time: {text}").corrupt_check_time_seconds == 8.589934592


def test_a_retention_is_a_number_too(read: Read) -> None:
    assert read("auto-compaction-retention: 1_000.0").auto_compaction_retention == "1000"


def test_a_name_that_looks_like_a_number_or_a_boolean_stays_as_written(read: Read) -> None:
    config = read("name: n\ndata-dir: 1.10\ninitial-cluster-token: 0x10")
    assert (config.name, config.data_dir, config.initial_cluster_token) == ("n", "1.10", "0x10")


@pytest.mark.parametrize("flag", DURATIONS)
@pytest.mark.parametrize("number", ["24", "86400", "6e5"])
def test_a_duration_that_lacks_its_unit_is_refused(read: Read, flag: str, number: str) -> None:
    with pytest.raises(ConfigError, match=rf"line 1: {flag}: \d+ has no unit, so it means \d+ nanoseconds.*add a unit"):
        read(f"{flag}: {number}")


@pytest.mark.parametrize("line", ["scrub-interval: 86400000", "backup-retention: 2592000000"])
def test_milliseconds_are_not_taken_for_nanoseconds(read: Read, line: str) -> None:
    with pytest.raises(ConfigError, match="has no unit"):
        read(line)


@pytest.mark.parametrize(
    ("flag", "text", "seconds"),
    [
        *((flag, str(round(SETTINGS[flag].default * 1e9)), SETTINGS[flag].default) for flag in DURATIONS),
        ("warning-apply-duration", "1000000", 0.001),
        ("warning-apply-duration", "1ns", 1e-9),
        ("scrub-interval", "10ms", 0.01),
        ("scrub-interval", "0", 0),
    ],
)
def test_nanoseconds_and_small_durations_are_accepted(read: Read, flag: str, text: str, seconds: float) -> None:
    assert getattr(read(f"{flag}: {text}"), SETTINGS[flag].name) == seconds


def test_an_item_of_a_list_keeps_its_comma(read: Read) -> None:
    section = "{cert-file: c, key-file: k, trusted-ca-file: ca, allowed-cn: ['Example, Inc.', b]}"
    assert read(f"peer-transport-security: {section}").peer_cert_allowed_cn == ("Example, Inc.", "b")
    urls = "listen-client-urls: https://127.0.0.1:1\nadvertise-client-urls: https://127.0.0.1:1\n"
    assert read(f"{urls}client-transport-security: {section}").client_cert_allowed_cn == ("Example, Inc.", "b")


def test_items_of_other_lists_are_split_at_commas(read: Read) -> None:
    assert read("log-outputs:\n- stderr,member.log").log_outputs == ("stderr", "member.log")


@pytest.mark.parametrize(
    ("content", "words"),
    [
        ("data-dir: [a, b]", "line 1: data-dir takes one value, not a list"),
        ("data-dir: |\n  data\n", "control character '\\n' at its end: remove it (in YAML, a block ends with"),
        ('data-dir: "a\\0"', "control character '\\x00'"),
        ("data-dir: a\ndata-dir: b", "line 2: a key occurs twice"),
        ("max-learners: 1\nexperimental-max-learners: 2", "line 2: another key already sets max-learners"),
        ('{"cert-file": "a", "client-transport-security": {"cert-file": "b"}}', "n.yaml: another key already sets"),
        ("name: a\n---\ndata-dir: b", "a second document begins"),
        ("max-txn-ops: 1.5", "'1.5' is not a number"),
        ("scrub-interval: 1.5", "is not a duration with units"),
        ('"a\\nb": 1', "unknown key a\\nb"),
        ("name: é".encode("latin-1"), "save it as UTF-8"),
        pytest.param("name: " + "[" * 1000 + "]" * 1000, "nested deeper than the limit", id="deep"),
        pytest.param(f"name: {'n' * 200_000}", "limit of 131,072 characters", id="long"),
    ],
)
def test_a_file_is_refused_rather_than_misread(read: Read, content: str | bytes, words: str) -> None:
    with pytest.raises(ConfigError) as refused:
        read(content)
    assert words in str(refused.value)
    assert str(refused.value).isprintable()


def test_a_file_has_a_limit(read: Read) -> None:
    with pytest.raises(ConfigError, match="is longer than the limit"):
        read(b"#" * (config_file.MAX_BYTES + 1))


def test_a_bom_and_crlf_are_no_edit_of_a_generated_file(read: Read) -> None:
    copied = "\ufeff" + generated.sealed("name: a\n").replace("\n", "\r\n")
    assert not read(copied).warnings
    assert "has been edited" in read(copied + "max-txn-ops: 1").warnings[0]
