from pathlib import Path

import pytest

from raftkv.embed import EmbeddedMember, PeerTls
from raftkv.embed._changes import cut_off, dropped, keep_peers, kept_safeguards, with_settings
from raftkv.embed._settings import plan
from raftkv.server.config.flags import parse

REMOTE = {"a": "10.0.0.1:2380", "b": "10.0.0.2:2380", "c": "10.0.0.3:2380"}
TLS = PeerTls(ca="ca.pem", certificate="a.pem", key="a.key")


def launch(peers=None, **options):
    defaults = {"tls": None, "insecure_peers": False, "client_port": None, "flags": (), "grace": 1}
    return plan("a", Path("/data"), peers, **defaults | options)


def config(peers=None, **options):
    return parse(launch(peers, **options).arguments, {})


def test_a_member_compacts_unless_a_flag_says_otherwise():
    assert config().auto_compaction_retention == "1h"
    assert config(flags=["--auto-compaction-retention", "0"]).auto_compaction_retention == "0"


def test_tls_is_mutual_and_its_files_do_not_depend_on_the_working_directory():
    found = config(REMOTE, tls=TLS)
    assert found.listen_peer_urls == ("https://10.0.0.1:2380",)
    assert found.peer_client_cert_auth
    assert found.peer_trusted_ca_file == str(Path("ca.pem").absolute())


def test_a_member_with_a_host_name_listens_on_all_addresses():
    assert config("a=web-0:2380,b=web-1:2380", insecure_peers=True).listen_peer_urls == ("http://0.0.0.0:2380",)


def test_a_sole_member_has_no_peer_port():
    """Guarantees: local-defaults."""
    assert config().listen_peer_urls == config("a=127.0.0.1:2380").listen_peer_urls == ()


def test_a_list_from_before_the_cluster_grew_changes_only_the_other_settings():
    flags = ["--max-txn-ops=7"]
    kept = keep_peers(launch(flags=flags), launch(REMOTE, tls=TLS))
    assert kept == launch(REMOTE, tls=TLS, flags=flags)
    assert parse(kept.arguments, {}) == config(REMOTE, tls=TLS, flags=flags)


BACKUP = ["--backup-url=file:///a", "--backup-recipient=age1a,age1b", "--backup-interval=1m", "--backup-verify=false"]
AUDIT = ["--audit-log=audit", "--audit-log-backups=3"]
REVISIONS = ["--auto-compaction-mode=revision", "--auto-compaction-retention=1000"]


@pytest.mark.parametrize(
    ("earlier", "stated", "kept"),
    [
        ([*BACKUP, "--max-txn-ops=7"], [], BACKUP),
        ([*AUDIT, *REVISIONS, "--quota-backend-bytes=-1"], [], [*AUDIT, *REVISIONS, "--quota-backend-bytes=-1"]),
        (BACKUP, ["--backup-url=file:///b"], BACKUP[1:]),
        (BACKUP, ["--backup-url=none"], []),
        (BACKUP, ["--backup-url="], []),
        (AUDIT, ["--audit-log="], AUDIT[1:]),
        (REVISIONS, ["--auto-compaction-retention=5"], []),
        (REVISIONS, ["--auto-compaction-mode=periodic"], []),
        (["--auto-compaction-retention=0"], ["--auto-compaction-mode=periodic"], ["--auto-compaction-retention=0"]),
    ],
)
def test_backup_audit_log_retention_and_quota_last_until_another_value_is_stated(earlier, stated, kept):
    later = launch(flags=stated)
    later = with_settings(later, kept_safeguards(later, launch(flags=earlier)))
    wanted = launch(flags=[*stated, *kept])
    assert (later, later.stated) == (wanted, wanted.stated)
    assert parse(later.arguments, {}) == parse(wanted.arguments, {})


def test_a_setting_is_dropped_only_if_omitting_it_changes_it():
    earlier = launch(REMOTE, tls=TLS, client_port=1, flags=["--max-txn-ops=128", "--log-level", "warn"])
    assert dropped(earlier, keep_peers(launch(client_port=2), earlier)) == ["--log-level changes from warn to info"]
    assert len(dropped(earlier, launch(REMOTE, insecure_peers=True))) == 6


@pytest.mark.parametrize(
    ("listen", "listed", "is_refused"),
    [
        ("https://127.0.0.1:1", ["http://127.0.0.1:1"], True),
        ("https://127.0.0.1:1", None, True),
        ("https://127.0.0.1:1", ["http://nat:9"], True),
        ("http://127.0.0.1:3", ["http://127.0.0.1:1"], True),
        pytest.param("http://127.0.0.1:3", None, False, id="a stopped member moves"),
        pytest.param("http://127.0.0.1:3", ["http://nat:9"], False, id="behind NAT"),
        pytest.param("https://127.0.0.1:1", [], False, id="a sole member"),
        pytest.param("https://127.0.0.1:3", ["https://127.0.0.1:3"], False, id="it has been moved"),
        pytest.param("https://127.0.0.1:3,http://127.0.0.1:1", ["http://127.0.0.1:1"], False, id="both ports"),
    ],
)
def test_closing_the_port_that_the_cluster_lists_is_refused(listen, listed, is_refused):
    peers = "a=127.0.0.1:1,b=127.0.0.1:2"
    wanted = launch(peers, tls=TLS, insecure_peers=True, flags=[f"--listen-peer-urls={listen}"])
    assert bool(cut_off(launch(peers), wanted, lambda: listed)) == is_refused


def test_the_spelling_of_settings_does_not_matter():
    assert launch("b=[::1]:2, a=localhost:1").settings == launch({"a": "http://localhost:1", "b": "[::1]:2"}).settings


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"peers": REMOTE}, "10.0.0.1:2380 is outside loopback"),
        ({"peers": "a=127.0.0.1:1,b=example.com:2"}, "example.com:2 is outside loopback"),
        ({"flags": ["--listen-peer-urls", "http://0.0.0.0:1"]}, "0.0.0.0:1 is outside loopback"),
        ({"peers": REMOTE, "tls": TLS, "flags": ["--listen-peer-urls=http://10.0.0.1:1"]}, "outside loopback"),
        ({"peers": REMOTE, "tls": TLS, "flags": ["-peer-client-cert-auth=false"]}, "sets from its other arguments"),
        ({"peers": "a=http://10.0.0.1:1", "tls": TLS}, "`tls` decides the scheme"),
        ({"flags": ["--listen-client-urls", "http://0.0.0.0:1"]}, "sets from its other arguments"),
        ({"flags": ["--listen-client-http-urls=http://0.0.0.0:1"]}, "sets from its other arguments"),
        ({"flags": ["--max-txn-op", "1"]}, "did you mean --max-txn-ops"),
        ({"flags": ["--election-timeout", "1"]}, "--election-timeout"),
        ({"flags": ["--force-new-cluster"]}, "every copy"),
        ({"flags": ["--help"]}, "remove --help"),
        ({"flags": "--log-level debug"}, "pass a list"),
        ({"peers": "b=127.0.0.1:1"}, "no member 'a'"),
        ({"peers": "a=127.0.0.1"}, "peers has a=127.0.0.1: .*host:port"),
        ({"peers": "127.0.0.1:1"}, "as NAME=HOST:PORT"),
        ({"peers": "a=127.0.0.1:1,a=127.0.0.1:2"}, "each member once"),
        ({"peers": "a=127.0.0.1:1,b=127.0.0.1:1"}, "duplicate url"),
        ({"peers": ["127.0.0.1:1"]}, "must map names to addresses"),
        ({"data_dir": "/a,b"}, "has a comma"),
        ({"data_dir": ""}, "data_dir is empty"),
        ({"client_port": 0}, "from 1 to 65535"),
        ({"grace": -1}, "at least 0"),
        ({"timeout": 0}, "more than 0"),
    ],
)
def test_an_invalid_setting_is_refused_before_anything_starts(options, message):
    with pytest.raises((ValueError, TypeError), match=message):
        EmbeddedMember(**{"name": "a", "data_dir": "/data"} | options)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"peers": {"a": "127.0.0.1:1", "b\r": "127.0.0.1:2"}}, "control character"),
        ({"peers": {"a": "127.0.0.1:1\n"}}, "control character"),
        ({"flags": ["--backup-url=file:///b\r"]}, "control character"),
        ({"peers": "a=127.0.0.1:1,b=127.0.0.1:2", "client_port": 1}, "both need the same port 1"),
    ],
)
def test_control_characters_and_a_shared_port_are_refused(options, message):
    with pytest.raises(ValueError, match=message):
        launch(**options)


def test_a_short_duration_can_be_kept():
    settings = {
        "--warning-apply-duration": launch(flags=["--warning-apply-duration=1us"]).settings["--warning-apply-duration"]
    }
    assert parse(with_settings(launch(), settings).arguments, {}).warning_apply_duration_seconds == 1e-6
