"""Command lines, environment variables and config files written for etcd work unchanged."""

import re
from pathlib import Path

import pytest

from raftkv.server.config.flags import parse
from raftkv.server.config.settings import Config, ConfigError, check_first_start
from raftkv.server.config.tls import listener_tls
from raftkv.server.datadir.first_start import etcd_import_command
from tests.support.programs.kubeadm import KUBEADM

FILE = """
name: infra1
data-dir: /data
wal-dir:
snapshot-count: 5000
max-wals: 5
listen-client-urls: https://127.0.0.1:2379
advertise-client-urls: https://10.0.0.1:2379
listen-peer-urls: https://127.0.0.1:2380
cors:
discovery-fallback: 'exit'
watch-progress-notify-interval: 600000000000
client-transport-security:
  cert-file: server.crt
  key-file: server.key
  client-cert-auth: true
  trusted-ca-file: ca.crt
  auto-tls: false
peer-transport-security:
  cert-file: peer.crt
  key-file: peer.key
  client-cert-auth: true
  trusted-ca-file: ca.crt
  allowed-cn: member
  allowed-hostname:
logger: zap
log-outputs: [stderr]
cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]
"""


def test_the_command_line_of_kubeadm_causes_no_warning() -> None:
    config = parse(KUBEADM, {})
    assert config.initial_corrupt_check
    assert config.feature_gates == (("InitialCorruptCheck", True),)
    assert config.warnings == ()


@pytest.mark.parametrize(
    ("flag", "written", "same", "other"),
    [
        ("data-dir", "data", "./data/", "other"),
        ("max-txn-ops", "16", "0x10", "17"),
        ("snapshot-count", "0", "10000", "5"),
        ("auto-rejoin", "false", "0", "true"),
        ("scrub-interval", "1h", "60m", "1m"),
        ("advertise-client-urls", "http://a:1,http://b:1", "http://b:1, http://a:1", "http://a:1"),
    ],
)
def test_a_variable_of_etcd_must_not_contradict_a_named_file(
    tmp_path: Path, flag: str, written: str, same: str, other: str
) -> None:
    file, name = tmp_path / "n.yaml", flag.upper().replace("-", "_")
    file.write_text(f"{flag}: {written}\n")
    named, variable = [f"--config-file={file}"], {f"ETCD_{name}": other}
    parse(named, {f"ETCD_{name}": same})
    for arguments, environ in ((named, variable), ([], variable | {"ETCD_CONFIG_FILE": str(file)})):
        with pytest.raises(ConfigError) as refused:
            parse(arguments, environ)
        assert str(refused.value) == (
            f"ETCD_{name} is '{other}', but --config-file {file}, line 1 has '{written}': "
            f"unset ETCD_{name} to follow the file, or set RAFTKV_{name} to override it"
        )
    overridden = parse([f"--{flag}={other}"], {})
    assert parse(named, variable | {f"RAFTKV_{name}": other}) == overridden
    assert parse([*named, f"--{flag}={other}"], variable) == overridden


def test_a_contradiction_shows_no_password(tmp_path: Path) -> None:
    (tmp_path / "n.yaml").write_text("discovery-password: s3cret\nbackup-url: s3://a:s3cret@one\n")
    environ = {"ETCD_DISCOVERY_PASSWORD": "s3cret2", "ETCD_BACKUP_URL": "s3://a:s3cret@two"}
    with pytest.raises(ConfigError, match=r"@two.*@one") as refused:
        parse([f"--config-file={tmp_path}/n.yaml"], environ)
    assert "s3cret" not in str(refused.value)


@pytest.mark.parametrize(("variable", "chosen"), [("DATA_DIR", "other"), ("NAME", "other.raftkv")])
def test_a_variable_of_etcd_must_not_hide_the_data_of_a_file_without_a_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str, chosen: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("n.yaml").write_text("max-txn-ops: 1\n")
    named = ["--config-file=n.yaml"]
    assert parse(named, {f"ETCD_{variable}": "other"}).data_dir == chosen
    Path("default.etcd/member").mkdir(parents=True)
    with pytest.raises(ConfigError, match=f"ETCD_{variable} is 'other', but .* the data in 'default.etcd'"):
        parse(named, {f"ETCD_{variable}": "other"})
    assert parse(named, {}).data_dir == "default.etcd"
    assert parse(named, {f"ETCD_{variable}": "other", f"RAFTKV_{variable}": "other"}).data_dir == chosen


def test_variables_of_etcd_complete_a_file_and_yield_to_variables_of_raftkv(tmp_path: Path) -> None:
    file = tmp_path / "n.yaml"
    file.write_text("name: file\n")
    environ = {"ETCD_NAME": "etcd", "ETCD_MAX_TXN_OPS": "2", "ETCD_CONFIG_FILE": str(file), "RAFTKV_NAME": "ours"}
    config = parse([], environ)
    assert (config.name, config.max_txn_ops) == ("ours", 2)
    cluster = {"ETCD_NAME": "n1", "ETCD_INITIAL_CLUSTER": "n1=http://a:1,n2=http://b:1"}
    assert [name for name, _ in parse([], cluster).initial_cluster] == ["n1", "n2"]


def test_a_config_file_of_etcd_may_have_sections_and_nanoseconds(tmp_path: Path) -> None:
    file = tmp_path / "etcd.conf.yml"
    file.write_text(FILE)
    config = parse(["--config-file", str(file)], {})
    assert (config.cert_file, config.key_file, config.trusted_ca_file) == ("server.crt", "server.key", "ca.crt")
    assert (config.peer_cert_file, config.peer_cert_allowed_cn) == ("peer.crt", ("member",))
    assert config.client_cert_auth
    assert config.peer_client_cert_auth
    assert config.watch_progress_notify_interval_seconds == 600.0
    assert config.ignored_flags == ("--discovery-fallback", "--logger", "--max-wals")


def test_one_warning_lists_all_ignored_flags() -> None:
    config = parse(["--logger=zap", "--pre-vote", "--backend-bbolt-freelist-type", "map", "--name", "x"], {})
    assert config.name == "x"
    (line,) = config.warnings
    assert "--backend-bbolt-freelist-type, --logger, --pre-vote" in line


def test_http_only_urls_are_added_to_the_client_urls() -> None:
    config = parse(["--listen-client-http-urls", "http://127.0.0.1:4001"], {})
    assert config.listen_client_urls == ("http://localhost:2379", "http://127.0.0.1:4001")


def test_old_names_of_flags_are_accepted() -> None:
    config = parse(["--experimental-initial-corrupt-check=false", "--experimental-corrupt-check-time=2m"], {})
    assert not config.initial_corrupt_check
    assert config.corrupt_check_time_seconds == 120.0
    assert parse([], {"ETCD_EXPERIMENTAL_MAX_LEARNERS": "3"}).max_learners == 3


@pytest.mark.parametrize(
    ("argument", "words"),
    [
        ("--unsafe-no-fsync", "never acknowledges a write before it is on disk"),
        ("--discovery=https://discovery.example/1", "list all members in --initial-cluster"),
        ("--discovery-srv=example.com", "list all members in --initial-cluster"),
        ("--host-whitelist=a.example", "cannot restrict host names"),
        ("--feature-gates=Nope=true", "unknown feature gate 'Nope'"),
    ],
)
def test_flags_that_would_break_a_guarantee_are_refused(argument: str, words: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(words)):
        check_first_start(parse([argument], {}))


def test_harmless_values_of_refused_flags_are_accepted() -> None:
    assert parse(["--unsafe-no-fsync=false", "--discovery=", "--host-whitelist=*", "--proxy", "off"], {}) == Config()


def test_errors_in_a_config_file_name_the_line(tmp_path: Path) -> None:
    file = tmp_path / "n.yaml"
    file.write_text("name: a\n\nclient-transport-security:\n  cert-fil: x\n")
    with pytest.raises(ConfigError, match=r"n\.yaml, line 4: unknown key cert-fil: did you mean cert-file\?"):
        parse(["--config-file", str(file)], {})


@pytest.mark.parametrize(
    "argument",
    [
        "--snapshot-count=0",
        "--watch-progress-notify-interval=0s",
        "--log-format=",
        "--log-level=INFO",
        "--listen-peer-urls=http://localhost:2380,http://localhost:2380",
    ],
)
def test_other_spellings_of_defaults_are_accepted_as_in_etcd(argument: str) -> None:
    assert parse([argument], {}) == Config()


def test_an_ignored_switch_does_not_swallow_the_next_flag() -> None:
    assert parse(["--discovery-insecure-transport", "--name=a"], {}).name == "a"


def test_a_file_may_have_empty_values_and_all_keys_of_etcds_sections(tmp_path: Path) -> None:
    file = tmp_path / "n.yaml"
    file.write_text("""
        listen-peer-urls: ""
        listen-client-urls: https://localhost:2379
        advertise-client-urls: https://localhost:2379
        socket-options: {reuse-port: true}
        client-transport-security:
          {cert-file: c, key-file: k, trusted-ca-file: ca, allowed-cn: [ann], skip-client-san-verification: false}
    """)
    rules = listener_tls(parse(["--config-file", str(file)], {}), "client", "https://localhost:2379")
    assert rules is not None
    assert rules.allowed_names == ("ann",)


def test_contradictory_settings_are_reported_with_their_sources(tmp_path: Path) -> None:
    file = tmp_path / "n.yaml"
    file.write_text("name: a\nelection-timeout: 600\n")
    with pytest.raises(ConfigError, match=r"n\.yaml, line 2; --heartbeat-interval is from ETCD_HEARTBEAT_INTERVAL"):
        parse(["--config-file", str(file)], {"ETCD_HEARTBEAT_INTERVAL": "200"})


def test_etcds_default_directory_is_noticed_until_it_is_imported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("default.etcd/member").mkdir(parents=True)
    assert "default.etcd/member/snap/db --skip-hash-check --data-dir=default.raftkv" in etcd_import_command(
        parse([], {})
    )
    Path("default.raftkv").mkdir()
    assert parse([], {}).data_dir == "default.raftkv"


@pytest.mark.parametrize(
    "argument",
    [
        "--initial-cluster=default=http://localhost:2380,",
        "--initial-cluster=,default= http://localhost:2380,,\n",
        "--listen-peer-urls=http://localhost:2380,",
        "--max-txn-ops=0x80",
    ],
)
def test_generated_values_are_accepted(argument: str) -> None:
    assert parse([argument], {}) == Config()


def test_a_member_that_has_not_started_has_no_name_and_a_token_may_be_empty() -> None:
    config = parse(["--initial-cluster==http://a:1,default=http://localhost:2380", "--initial-cluster-token="], {})
    check_first_start(config)
    assert (config.initial_cluster[0], config.initial_cluster_token) == (("", ("http://a:1",)), "")


def test_values_that_etcd_corrects_cause_a_warning() -> None:
    config = parse(["--watch-progress-notify-interval=1ms", "--bcrypt-cost=3"], {})
    assert (config.watch_progress_notify_interval_seconds, config.bcrypt_cost) == (0.1, 10)
    assert [line.split()[0] for line in config.warnings] == ["--watch-progress-notify-interval", "--bcrypt-cost"]


@pytest.mark.parametrize("name", ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE", "ETCD_CA_FILE", "ETCD_PEER_CA_FILE"])
def test_a_variable_that_asks_for_a_missing_protection_is_refused(name: str) -> None:
    """Guarantees: fail-closed."""
    with pytest.raises(ConfigError, match=f"^{name} is set.*(auth enable|TRUSTED_CA_FILE)") as refusal:
        parse([], {name: "s3cret"})
    assert "s3cret" not in str(refusal.value)
    assert parse([], {name: ""}) == Config()


def test_the_setting_that_etcd_druid_always_writes_is_accepted(tmp_path: Path) -> None:
    file = tmp_path / "etcd.conf.yaml"
    file.write_text("name: etcd-main\nnext-cluster-version-compatible: true\n")
    assert parse(["--config-file", str(file)], {}).name == "etcd-main"
