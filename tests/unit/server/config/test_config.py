"""Sources and precedence of settings, and the errors for invalid ones."""

from pathlib import Path

import pytest

from raftkv.main import COMMANDS, main
from raftkv.server.config import flags
from raftkv.server.config.flags import OPTIONS, environment_warnings, parse
from raftkv.server.config.settings import Config, ConfigError, check_first_start

THREE = "n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380"


def refusal(*argv: str, environ: dict[str, str] | None = None) -> str:
    with pytest.raises(ConfigError) as caught:
        check_first_start(parse(argv, environ or {}))
    message = str(caught.value)
    assert message
    assert "\n" not in message
    return message


def test_the_default_is_one_member_on_localhost() -> None:
    assert parse([], {}) == Config()
    assert Config().warnings == ()


def test_the_defaults_of_data_dir_and_initial_cluster_use_the_name() -> None:
    config = parse(["--name", "n7"], {})
    assert config.data_dir == "n7.raftkv"
    assert config.initial_cluster == (("n7", ("http://localhost:2380",)),)


def test_each_flag_sets_its_field() -> None:
    config = parse(
        [
            *("--name", "n1", "--data-dir", "/d"),
            *("--listen-client-urls", "http://0.0.0.0:1,http://[::1]:0", "--advertise-client-urls", "http://a:1"),
            *("--listen-peer-urls", "http://127.0.0.1:0"),
            *("--initial-advertise-peer-urls", "http://10.0.0.1:2380", "--initial-cluster", THREE),
            *("--initial-cluster-token", "t", "--initial-cluster-state", "existing"),
            *("--heartbeat-interval", "20", "--election-timeout", "200"),
            *("--max-request-bytes", "5", "--max-txn-ops", "6", "--max-concurrent-streams", "7"),
            *("--watch-progress-notify-interval", "1m0.5s"),
            *("--log-level", "debug", "--log-format", "json"),
        ],
        {},
    )
    assert config == Config(
        name="n1",
        data_dir="/d",
        listen_client_urls=("http://0.0.0.0:1", "http://[::1]:0"),
        advertise_client_urls=("http://a:1",),
        listen_peer_urls=("http://127.0.0.1:0",),
        initial_advertise_peer_urls=("http://10.0.0.1:2380",),
        initial_cluster=tuple((f"n{i}", (f"http://10.0.0.{i}:2380",)) for i in (1, 2, 3)),
        initial_cluster_token="t",
        initial_cluster_state="existing",
        heartbeat_interval_ms=20,
        election_timeout_ms=200,
        max_request_bytes=5,
        max_txn_ops=6,
        max_concurrent_streams=7,
        watch_progress_notify_interval_seconds=60.5,
        log_level="debug",
        log_format="json",
    )


def test_a_member_may_have_several_peer_urls() -> None:
    config = parse(
        ["--name", "a", "--initial-cluster", "a=http://x:1,b=http://y:1,a=http://x:2"]
        + ["--initial-advertise-peer-urls", "http://x:2,http://x:1"],
        {},
    )
    assert config.initial_cluster == (("a", ("http://x:1", "http://x:2")), ("b", ("http://y:1",)))


def test_precedence_is_flag_environment_file_default(tmp_path: Path) -> None:
    file = tmp_path / "n.yaml"
    file.write_text("name: from-file\nmax-txn-ops: 1\nmax-request-bytes: 1\n")
    environ = {"RAFTKV_CONFIG_FILE": str(file), "RAFTKV_NAME": "from-environment", "RAFTKV_MAX_TXN_OPS": "2"}
    config = parse(["--name=from-flag"], environ)
    assert (config.name, config.max_txn_ops, config.max_request_bytes) == ("from-flag", 2, 1)
    assert config.heartbeat_interval_ms == Config().heartbeat_interval_ms


def test_an_empty_environment_variable_counts_as_unset() -> None:
    assert parse([], {"RAFTKV_NAME": ""}).name == "default"


def test_flags_may_have_a_single_dash_as_in_etcd() -> None:
    assert parse(["-name", "x", "-max-txn-ops=3"], {}) == parse(["--name", "x", "--max-txn-ops=3"], {})


def test_a_config_file_may_contain_a_list_of_urls(tmp_path: Path) -> None:
    file = tmp_path / "n.yaml"
    file.write_text("advertise-client-urls: [http://a:1, http://b:1]\n")
    assert parse(["--config-file", str(file)], {}).advertise_client_urls == ("http://a:1", "http://b:1")


def test_the_systems_config_file_is_read_if_no_other_one_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    system, other = tmp_path / "system.yaml", tmp_path / "other.yaml"
    monkeypatch.setattr(flags, "SYSTEM_FILE", str(system))
    assert parse([], {}).name == "default"
    system.write_text("name: system\nsnapshot-count: 7\n")
    other.write_text("name: other\n")
    assert parse([], {}).name == "system"
    assert parse([], {"ETCD_NAME": "variable"}).name == "variable"
    assert parse([], {"ETCD_CONFIG_FILE": str(other)}).snapshot_count == 10_000


def test_an_empty_config_file_changes_nothing(tmp_path: Path) -> None:
    file = tmp_path / "n.yaml"
    file.write_text("# nothing yet\n")
    assert parse(["--config-file", str(file)], {}) == Config()


@pytest.mark.parametrize(
    ("argv", "words"),
    [
        (["--nam", "x"], ["unknown flag --nam", "did you mean --name?"]),
        (["-nme", "x"], ["unknown flag --nme", "--name"]),
        (["--zzz"], ["unknown flag --zzz", "raftkv --help"]),
        (["simm"], ["unexpected extra argument (simm)", "settings are flags"]),
        (["--enable-pprof", "maybe"], ["--enable-pprof: 'maybe' is neither true nor false"]),
        (["--data-dir"], ["--data-dir", "requires an argument"]),
        (["--max-request-bytes", "x"], ["--max-request-bytes: 'x' is not a number; expected a whole number of at"]),
        (
            ["--max-txn-ops", "many"],
            ["--max-txn-ops: 'many' is not a number; expected a whole number of at least 1"],
        ),
        (["--max-txn-ops", "0"], ["--max-txn-ops: 0 is not in the range x>=1"]),
        (["--initial-cluster-state", "old"], ["--initial-cluster-state: 'old' is not one of 'new', 'existing'"]),
        (["--log-format", "xml"], ["--log-format", "'text', 'json'"]),
        (["--name", ""], ["--name must not be empty"]),
        (["--name", "a=b"], ["--name 'a=b' must not contain"]),
        (["--data-dir", " "], ["--data-dir must not be empty"]),
        (
            ["--listen-client-urls", "http://127.0.0.1:1"],
            ["--advertise-client-urls is required when --listen-client-urls is set explicitly"],
        ),
        (
            ["--heartbeat-interval", "300"],
            ["--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]"],
        ),
        (
            ["--election-timeout", "50001"],
            ["--election-timeout[50001ms] is too long, and should be set less than 50000ms"],
        ),
        (["--initial-cluster", THREE], ['couldn\'t find local name "default"', "n1, n2, n3"]),
        (
            ["--name", "n1", "--initial-cluster", THREE],
            ["--initial-cluster has n1=http://10.0.0.1:2380 but missing from --initial-advertise-peer-urls=http://loc"],
        ),
        (
            ["--initial-cluster", "default=http://a:1", "--initial-advertise-peer-urls", "http://a:1,http://a:2"],
            ["--initial-advertise-peer-urls has http://a:2 but missing from --initial-cluster=default=http://a:1"],
        ),
        (["--initial-cluster", "a=http://x:1,b=http://x:1"], ["has duplicate url http://x:1"]),
        (["--initial-cluster", "http://x:1"], ["'http://x:1' is not of the form name=http://host:port"]),
        (["--initial-cluster", "a=http://x"], ['does not have the form "host:port": http://x']),
    ],
)
def test_errors_name_the_setting_and_the_remedy(argv: list[str], words: list[str]) -> None:
    message = refusal(*argv)
    for word in words:
        assert word in message


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("", "no valid URLs given"),
        ("localhost:2380", "URL scheme must be http"),
        ("unix://127.0.0.1:2380", "URL scheme must be http or https: unix://127.0.0.1:2380"),
        ("unixs:///run/raftkv.sock", "URL scheme must be http or https"),
        ("http://127.0.0.1", 'does not have the form "host:port"'),
        ("http://127.0.0.1:2380/", "URL must not contain a path: http://127.0.0.1:2380/"),
        ("http://127.0.0.1:2380?x", "URL must not contain a path"),
        ("http://u@127.0.0.1:2380", "URL must not contain a user"),
        ("http://127.0.0.1:99999", "is not a URL"),
        ("http://127.0.0.1:x", "is not a URL"),
        ("http://[::1:2380", "is not a URL"),
    ],
)
@pytest.mark.parametrize("flag", ["--listen-peer-urls", "--initial-advertise-peer-urls"])
def test_malformed_urls_are_refused(flag: str, url: str, words: str) -> None:
    message = refusal(flag, url)
    assert message.startswith(f"{flag}: ")
    assert words in message


def test_clients_can_use_unix_sockets() -> None:
    urls = "unix:///run/raftkv.sock,http://127.0.0.1:2379"
    config = parse(["--listen-client-urls", urls, "--advertise-client-urls", urls], {})
    assert config.listen_client_urls == config.advertise_client_urls == tuple(urls.split(","))
    for url in ("unixs:///run/raftkv.sock", "unix://", "unix:x"):
        assert "URL scheme must be http or https" in refusal("--listen-client-urls", url)


def test_host_names_can_be_advertised_but_not_listened_on() -> None:
    assert "expected IP in URL for binding" in refusal("--listen-peer-urls", "http://db1:2380")
    assert parse(["--initial-advertise-peer-urls", "http://db1:2380"], {}).initial_cluster[0][1] == ("http://db1:2380",)
    assert "unexpected empty host" in refusal("--initial-advertise-peer-urls", "http://:2380")
    assert parse(["--listen-peer-urls", "http://:2380"], {}).listen_peer_urls == ("http://:2380",)


@pytest.mark.parametrize(
    ("content", "words"),
    [
        ("nme: x\n", ["unknown key nme", "did you mean name?"]),
        ("config-file: x\n", ["unknown key config-file"]),
        ("- name\n", ["must be a mapping"]),
        ("? [name]\n: x\n", ["line 1: a key is not a string"]),
        ("name: [\n", ["not YAML"]),
        ("name: {a: b}\n", ["name must be a string, a number or a list"]),
        (
            "max-txn-ops: many\n",
            ["--max-txn-ops: 'many' is not a number; expected a whole number of at least 1", "n.yaml, line 1)"],
        ),
    ],
)
def test_invalid_config_files_are_refused(tmp_path: Path, content: str, words: list[str]) -> None:
    file = tmp_path / "n.yaml"
    file.write_text(content)
    message = refusal("--config-file", str(file))
    for word in words:
        assert word in message


def test_the_error_for_a_missing_config_file_names_it(tmp_path: Path) -> None:
    assert f"cannot read --config-file {tmp_path}/n.yaml: no such file" in refusal(
        "--config-file", f"{tmp_path}/n.yaml"
    )


def test_the_error_for_an_invalid_environment_variable_names_it() -> None:
    message = refusal(environ={"RAFTKV_ELECTION_TIMEOUT": "soon"})
    assert "--election-timeout: 'soon'" in message
    assert "(from RAFTKV_ELECTION_TIMEOUT)" in message


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("DATADIR", "DATA_DIR"),
        ("BACKUP_ULR", "BACKUP_URL"),
        ("TRUSTED_CA", "TRUSTED_CA_FILE"),
        ("AUDITLOG", "AUDIT_LOG"),
    ],
)
def test_a_misspelt_variable_is_refused(wrong: str, right: str) -> None:
    assert f"RAFTKV_{wrong}: did you mean RAFTKV_{right}?" in refusal(environ={f"RAFTKV_{wrong}": "x"})
    assert parse([], {f"RAFTKV_{wrong}": "", f"ETCD_{wrong}": "x", "RAFTKV_DATA_DIR": "d"}).data_dir == "d"


def test_the_variables_of_deployments_and_applications_are_not_refused() -> None:
    names = "IMAGE FOLDERS PORT_A PYTHON PARTITION VERSION ENDPOINTS NAMESPACE HOST URL USER PASSWORD SERVICE_HOST"
    assert parse([], {f"RAFTKV_{name}": "x" for name in names.split()}) == parse([], {})


def test_unknown_environment_variables_cause_a_warning() -> None:
    environ = {
        "RAFTKV_NAME": "x",
        "RAFTKV_IMAGE": "x",
        "RAFTKV_SERVICE_HOST": "set by Kubernetes",
        "RAFTKV_PORT_2379_TCP": "set by Kubernetes",
        "HOME": "/",
    }
    environ |= {"ETCD_NAME": "x", "ETCD_LOGGER": "zap", "ETCD_SERVICE_HOST": "set by Kubernetes"}
    assert environment_warnings(environ) == ["unknown environment variable RAFTKV_IMAGE: see `raftkv --help` (ignored)"]


def test_the_variables_of_clients_are_not_taken_for_misspelt_settings() -> None:
    names = ("ETCD_ENDPOINTS", "ETCD_LEASE_TTL", "ETCD_AUTH_USERNAME", "ETCD_NAMESPACE", "ETCD_DATADIR")
    assert environment_warnings(dict.fromkeys(names, "1")) == [
        "unknown environment variable ETCD_AUTH_USERNAME: see `raftkv --help` (ignored)",
        "unknown environment variable ETCD_DATADIR: did you mean ETCD_DATA_DIR? (ignored)",
        "unknown environment variable ETCD_LEASE_TTL: see `raftkv --help` (ignored)",
        "unknown environment variable ETCD_NAMESPACE: see `raftkv --help` (ignored)",
    ]


@pytest.mark.parametrize(("size", "warned"), [(1, False), (2, True), (3, False), (4, True), (5, False)])
def test_an_even_number_of_members_causes_a_warning(size: int, warned: bool) -> None:
    cluster = tuple((f"n{i}", (f"http://n{i}:2380",)) for i in range(size))
    text = " ".join(Config(initial_cluster=cluster).warnings)
    assert ("even number" in text) is warned
    if warned:
        assert f"it survives the loss of {(size - 1) // 2}" in text


def test_help_lists_every_flag_and_exits(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    text = capsys.readouterr().out
    for name in OPTIONS:
        assert f"--{name}" in text
    assert "Examples:" in text


def test_the_help_and_the_error_for_an_unknown_command_name_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert (main(["--help"]), main(["simm"])) == (0, 1)
    text, error = capsys.readouterr()
    assert {"lab", "sim", "wal"} <= set(COMMANDS)
    for name in COMMANDS:
        assert f"\n  {name} " in text
        assert name in error.partition("the commands are")[2]


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        (["--log-level=debug"], ""),
        (["-heartbeat-interval", "50", "-name=h"], ""),
        (["--log-levle=debug"], "did you mean --log-level?"),
        (["--peer-cert-file=absent.crt", "--peer-key-file=absent.key"], "check --peer-cert-file"),
        (["--backup-url=ftp://backups"], "--backup-url"),
    ],
    ids=str,
)
def test_check_judges_the_settings_without_creating_data(
    flags: list[str], problem: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["check", f"--data-dir={tmp_path}/data", *flags]) == (1 if problem else 0)
    assert problem in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_only_the_first_start_requires_this_member_in_initial_cluster() -> None:
    assert parse(["--name", "n7", "--initial-cluster", THREE], {}).name == "n7"


def test_a_retention_that_does_not_fit_its_mode_is_refused() -> None:
    for retention in ("abc", "-1", "1d"):
        assert "--auto-compaction-retention" in refusal(f"--auto-compaction-retention={retention}")
    assert "number of revisions" in refusal("--auto-compaction-mode=revision", "--auto-compaction-retention=1h")
    assert parse(["--auto-compaction-retention=90m"], {}).auto_compaction_retention == "90m"


def test_a_quota_above_eight_gibibytes_causes_a_warning() -> None:
    assert not parse([f"--quota-backend-bytes={8 << 30}"], {}).warnings
    assert "--quota-backend-bytes" in parse([f"--quota-backend-bytes={9 << 30}"], {}).warnings[0]
    assert parse(["--quota-backend-bytes=-1"], {}).quota_backend_bytes == -1


def test_an_internal_flag_has_no_help_variable_or_key(tmp_path: Path) -> None:
    assert parse(["--resume-timers"], {}).resume_timers
    assert "resume-timers" not in OPTIONS
    assert not parse([], {"RAFTKV_RESUME_TIMERS": "true"}).resume_timers
    (tmp_path / "raftkv.yaml").write_text("resume-timers: true")
    assert "resume-timers" in refusal(f"--config-file={tmp_path}/raftkv.yaml")
