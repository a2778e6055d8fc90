"""Flags and variables as people and Go programs spell them: each is read whole, or refused with its cause."""

import random
import re
from pathlib import Path

import pytest

from raftkv.main import main
from raftkv.server.config import Config, ConfigError, flag_types
from raftkv.server.config.flags import FLAGS, PUBLIC, SETTINGS, parse

ADVERTISE = "--advertise-client-urls=http://a:1"
TEXTS = [flag for flag in PUBLIC if FLAGS[flag].metavar in ("TEXT", "NAME", "FILE", "DIR")]
LISTS = [flag for flag in PUBLIC if FLAGS[flag].takes_list]


def refusal(*argv: str, **environ: str) -> str:
    with pytest.raises(ConfigError) as caught:
        parse(argv, environ)
    assert str(caught.value).isprintable()
    return str(caught.value)


@pytest.mark.parametrize("flag", [*TEXTS, "config-file"])
def test_a_variable_from_a_file_with_crlf_is_refused(flag: str) -> None:
    name = f"ETCD_{flag.upper().replace('-', '_')}"
    assert refusal(**{name: "s3cret\r"}) == (
        f"--{flag}: the value has the control character '\\r' at its end: remove it, or save the file that it comes "
        f"from with LF instead of CRLF (from {name})"
    )


@pytest.mark.parametrize(
    ("directory", "environ"),
    [("data\r", {"ETCD_NAME": "n1\r", "ETCD_DATA_DIR": "data\r"}), ("n1\r.raftkv", {"ETCD_NAME": "n1\r"})],
)
def test_the_remedy_for_crlf_does_not_lead_away_from_the_data(
    directory: str, environ: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert "rename" not in refusal(**environ)
    Path(directory, "member").mkdir(parents=True)
    assert f"instead of CRLF. First rename the directory {directory!r}" in refusal(**environ)


@pytest.mark.parametrize("character", "\0\t\n\x1b\x7f\x85\u2028\ufeff")
def test_no_text_and_no_item_of_a_list_has_a_control_character(character: str) -> None:
    for flag in {*TEXTS, *LISTS}:
        message = refusal(f"--{flag}=http://127.0.{character}0.1:1")
        assert f"--{flag}: the value has the control character {character!r} at position 14" in message


def test_an_empty_variable_with_crlf_turns_no_protection_off() -> None:
    assert "neither true nor false" in refusal(ETCD_STRICT_RECONFIG_CHECK="\r")


def test_the_first_variable_of_a_file_with_a_bom_is_not_overlooked() -> None:
    assert "ETCD_DATA_DIR begins with a BOM" in refusal(**{"\ufeffETCD_DATA_DIR": "data"})


def test_names_and_paths_may_be_in_any_script_and_encoding() -> None:
    path = "/données/山田\u3000太郎/می\u200cخواهم/\udce9"
    assert parse([f"--data-dir={path}", "--name=节点 1"], {}).data_dir == path


@pytest.mark.parametrize("text", ["1000", "+1000", "1_000", "0x3e8", "0X_3E8", "01750", "0o1750", "0b11_1110_1000"])
def test_numbers_are_read_as_by_gos_flags(text: str) -> None:
    assert parse([f"--max-txn-ops={text}"], {}).max_txn_ops == 1000
    assert parse([f"--quota-backend-bytes=-{text.lstrip('+')}"], {}).quota_backend_bytes == -1000


@pytest.mark.parametrize("text", ["1e3", "1.0", "1__0", "_1", "1_", "0x", "09", "1 000", "\u0661", "8GiB", "9" * 5000])
def test_other_numbers_are_refused(text: str) -> None:
    assert "is not a number; expected a whole number" in refusal(f"--max-txn-ops={text}")


def test_a_number_fits_in_64_bits() -> None:
    assert "does not fit in 64 bits" in refusal(f"--auth-token-ttl={1 << 64}")


@pytest.mark.parametrize("words", [["--snapshot-count=0x0"], ["--watch-progress-notify-interval=0m"], ["--"]], ids=str)
def test_other_spellings_of_the_defaults(words: list[str]) -> None:
    config = parse(words, {})
    assert (config, config.warnings) == (Config(), ())


def test_nothing_follows_the_end_of_the_flags() -> None:
    assert "extra argument (--name=a)" in refusal("--", "--name=a")


def test_a_retention_in_nanoseconds_is_refused() -> None:
    assert "has no unit, so it means hours" in refusal("--auto-compaction-retention=3600000000000")
    assert parse(["--auto-compaction-retention=+8"], {}).auto_compaction_retention == "8"


@pytest.mark.parametrize("origin", ["app.example", "https://app.example/", "https://例.example", "http://a http://b"])
def test_an_origin_that_no_browser_sends_is_refused(origin: str) -> None:
    assert "is not an origin" in refusal(f"--cors={origin}")


def test_a_setting_has_a_limit() -> None:
    assert "limit of 131,072 characters" in refusal(f"--scrub-interval={'1s' * flag_types.MAX_LENGTH}")


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("client-urls=http://127.0.0.1:7", "client-urls=https://127.0.0.1:7"),
        ("client-urls=http://0.0.0.0:7", "client-urls=http://127.0.0.1:7"),
        ("client-urls=http://[::1]:7", "client-urls=http://0.0.0.0:7"),
        ("client-urls=http://0.0.0.0:7", "client-urls=http://[::]:7"),
        ("client-urls=http://localhost:7", "client-urls=http://127.0.0.1:07"),
        ("client-urls=http://127.0.0.1:7", "peer-urls=http://[::ffff:127.0.0.1]:7"),
        ("client-urls=http://:7", "metrics-urls=http://10.0.0.1:7"),
        ("client-urls=unix://s", "metrics-urls=unix://./s"),
        ("peer-urls=http://[::1]:7", "metrics-urls=http://[0::1]:7"),
    ],
)
def test_two_urls_on_one_port_are_named(first: str, second: str, capsys: pytest.CaptureFixture[str]) -> None:
    (flag, _, url), (other, _, other_url) = first.partition("="), second.partition("=")
    flags = [f"--listen-{first},{other_url}"] if flag == other else [f"--listen-{first}", f"--listen-{second}"]
    assert main(["check", ADVERTISE, *flags]) == 1
    assert f"--listen-{flag} {url} and --listen-{other} {other_url} both need the same" in capsys.readouterr().err


@pytest.mark.parametrize(
    "urls",
    ["http://127.0.0.1:7,http://127.0.0.2:7", "http://localhost:7,http://[::1]:7", "http://:0,http://localhost:0"],
)
def test_urls_that_do_not_overlap_are_accepted(urls: str) -> None:
    config = parse([ADVERTISE, f"--listen-client-urls={urls}", f"--listen-client-http-urls={urls}"], {})
    assert ",".join(config.listen_client_urls) == urls


def _strings(value: object) -> list[str]:
    return [one for item in value for one in _strings(item)] if isinstance(value, tuple) else [str(value)]


SAMPLES = {
    "name": "n1",
    "data-dir": "/var/lib/raftkv",
    "initial-cluster-token": "token-1",
    "backup-url": "s3://bucket/prefix",
    "advertise-client-urls": "http://a:1,https://[::1]:2,unix://s",
    "listen-metrics-urls": "http://127.0.0.1:1,http://[::1]:2",
    "initial-cluster": "a=http://a:1,b=http://b:2",
    "cors": "https://a.example,http://b:1",
    "log-outputs": "stderr,/var/log/raftkv",
    "max-txn-ops": "128",
    "scrub-interval": "1h30m",
}
NOISE = [*"\0\t\n\r\x1b\ufeff\u2028\u3000 ,;=/#?@\"'\\_.-+0x9é", "\r\n", "://", "http://c:3"]


@pytest.mark.parametrize("flag", SAMPLES)
def test_a_setting_is_refused_or_nothing_of_it_is_dropped(flag: str) -> None:
    draw, accepted = random.Random(flag), 0
    for _ in range(100):
        text = SAMPLES[flag]
        for _ in range(draw.randint(1, 2)):
            at = draw.randint(0, len(text))
            text = text[:at] + draw.choice(NOISE) + text[at:]
        try:
            config = parse([f"--{flag}={text}"], {})
        except ConfigError as error:
            assert str(error).isprintable()
            continue
        if config.first_start_problems:
            continue
        accepted += 1
        value = getattr(config, SETTINGS[flag].name)
        if isinstance(value, int):
            assert value == int(re.sub(r"^(\s*\+?)0(?=[\d_])", r"\g<1>0o", text), 0), text
        elif isinstance(value, float):
            hours, minutes = text.removesuffix("m").split("h")
            assert value == pytest.approx(float(hours) * 3600 + float(minutes) * 60), text
        elif isinstance(value, str):
            assert value == text
        else:
            # Only separators, and whitespace around them, may be gone.
            kept = "".join(_strings(value))
            assert re.sub(r"[\s,=]", "", kept) == re.sub(r"[\s,=]", "", text)
            assert re.sub(r"[ \u3000]", "", kept).isprintable(), text
    assert accepted
