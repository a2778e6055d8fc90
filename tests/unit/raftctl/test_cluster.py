"""The files of `raftctl cluster`, and how members and clients read them.

Guarantees: safe-rollouts.
"""

import itertools
import re
import shutil
from pathlib import Path

import pytest
import time_machine
from click.shell_completion import ShellComplete
from cryptography import x509

from raftctl.cluster.directory import opened
from raftctl.failure import Failure
from raftctl.main import raftctl
from raftctl.session import Session
from raftkv.client import AsyncClient, Client
from raftkv.server.config import Config, ConfigError
from raftkv.server.config.flags import parse
from raftkv.server.config.settings import check_first_start
from raftkv.server.config.tls import check_files
from raftkv.server.monitoring.certificate_metrics import CertificateMetrics
from raftkv.system import files
from raftkv.transport.http.certificates import in_days

TOP = Path("raftkv-cluster")
ROOT = TOP / "users/root"
MEMBER = TOP / "members/a"


def run(words: str) -> None:
    with raftctl.make_context("raftctl", ["cluster", *words.split()], obj=Session()) as context:
        raftctl.invoke(context)


def contents(pattern: str = "*") -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path().rglob(pattern) if path.is_file() and path.name != "lock"}


def certificate(path: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificate(path.read_bytes())


def settings(folder: Path) -> Config:
    config = parse([f"--config-file={folder}/raftkv.yaml"], {})
    check_first_start(config)
    check_files(config)
    return config


@pytest.fixture(autouse=True)
def initialized(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    # Nothing listens on these ports, so no member answers.
    run("init a=127.0.0.1:1,b=[::1]:3,no=localhost:5")


def test_a_folder_works_wherever_it_is() -> None:
    run("init a=10.0.0.1,b=[fd00::2]:4000,no=db.example.com --dir far")
    configs = [settings(Path("far/members", name).rename(name)) for name in ("a", "b", "no")]
    listening = [one.listen_peer_urls[0] for one in configs]
    assert listening == ["https://10.0.0.1:2380", "https://[fd00::2]:4001", "https://0.0.0.0:2380"]
    assert all(one.client_cert_auth and one.peer_client_cert_auth and one.auto_rejoin for one in configs)
    assert all(one.fail_closed for one in configs)
    run("init a=localhost,b=localhost --dir other")
    other = settings(Path("other/members/b"))
    assert other.advertise_client_urls == ("https://localhost:2389",)
    assert len({one.initial_cluster_token for one in (*configs, other)}) == 2


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("a=x,b=y", ["/var/lib/raftkv", "/var/lib/raftkv"]),
        ("a=x,b=x", ["/var/lib/raftkv", "/var/lib/raftkv-b"]),
        ("a=x,b=x --data-dir /srv/kv", ["/srv/kv/a", "/srv/kv/b"]),
        ("a=localhost,b=127.0.0.1:7", ["{}/new-data/a", "{}/new-data/b"]),
    ],
)
def test_each_member_has_its_own_absolute_data_directory(words: str, expected: list[str]) -> None:
    run(f"init --dir new {words}")
    found = [settings(Path("new/members", name)).data_dir for name in "ab"]
    assert found == [one.format(Path.cwd()) for one in expected]


def test_data_is_never_put_into_a_folder_that_is_copied() -> None:
    with pytest.raises(Failure, match="gets copied"):
        run(f"init --dir new a=x --data-dir {Path.cwd()}/new/members")


def test_local_settings_win_and_an_edit_of_the_generated_file_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    (MEMBER / "raftkv.local.yaml").write_text("auto-compaction-retention: 24h")
    run("add d=127.0.0.1:7 --folder-only")
    config = settings(MEMBER)
    assert (config.auto_compaction_retention, len(config.initial_cluster), config.corrections) == ("24h", 4, ())

    with (MEMBER / "raftkv.yaml").open("a") as file:
        file.write("max-txn-ops: 7\n")
    run("revoke d")
    assert "move your settings to" in capsys.readouterr().err
    assert "move your settings to" in settings(MEMBER).warnings[0]
    assert settings(MEMBER).max_txn_ops == 7
    with pytest.raises(Failure, match="has been edited"):
        run("move a=127.0.0.1:9 --folder-only")
    (MEMBER / "raftkv.yaml").unlink()
    run("sync")
    assert len(settings(MEMBER).initial_cluster) == 3


def test_only_a_sole_member_can_do_without_a_peer_port() -> None:
    check_first_start(parse(["--listen-peer-urls=none"], {}))
    with pytest.raises(ConfigError, match="could not reach"):
        check_first_start(parse([f"--config-file={MEMBER}/raftkv.yaml", "--listen-peer-urls=none"], {}))


def test_tls_files_are_still_found_in_the_working_directory() -> None:
    for port in ("client", "peer"):
        (MEMBER / port).rename(port)
    assert settings(MEMBER).cert_file == "client/tls.crt"


def test_keys_are_private_and_unique_and_cas_last_ten_years() -> None:
    keys = re.findall(rb"BEGIN PRIVATE KEY-----([^-]+)", b"".join(contents().values()))
    assert len(keys) == len(set(keys)) == 2 + 3 * 2 + 1
    assert [path for path in Path().rglob("*") if path.stat().st_mode & 0o077] == []
    for port in ("client", "peer"):
        assert certificate(MEMBER / port / "ca.crt").not_valid_after_utc > in_days(3652)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("init a=host", "never overwritten"),
        ("init --dir new a", "not of the form"),
        ("init --dir new a=https://host:2380", "not of the form"),
        ("init --dir new ../a=host", "not a valid name"),
        ("init --dir new a=0.0.0.0", "not a host"),
        ("init --dir new a=10.0.0.256", "not a host"),
        ("init --dir new a=x,a=y", "already a member"),
        ("init --dir new a=x:1,b=x:2", "another port"),
        ("init --dir new root=x", "already a member or user"),
        ("init --dir new a=x --data-dir data", "is relative"),
        ("add a=elsewhere", "cluster move a=elsewhere"),
        ("move z=elsewhere", "choose from a, b, no"),
        ("move a=x,b=y", "one member at a time"),
        ("recover raftkv-cluster/members/a", "never overwritten"),
        ("recover raftkv-cluster/users/root --dir new", "name a copy of a member's folder"),
        ("rotate-ca start", "a is silent.*--skip a,b,no"),
        ("rotate-ca start --skip a,b", "no is silent"),
        ("rotate-ca start --skip z", "there is no member z"),
        ("grant shop", "--prefix"),
        ("grant shop --prefix=", "--prefix"),
        ("grant root --prefix=/a", "cannot be restricted"),
        ("grant A --prefix=/a", "already a member or user"),
        ("renew --dir new", "set --dir"),
        ("revoke root", "--replace"),
        ("revoke nobody", "choose from a, b, no, root"),
        ("rotate-ca switch", "rotate-ca start"),
    ],
)
def test_a_refused_command_changes_nothing(words: str, message: str) -> None:
    before = contents()
    with pytest.raises(Failure, match=message):
        run(words)
    assert contents() == before


def test_commands_exclude_each_other() -> None:
    with opened(TOP), pytest.raises(Failure, match="another command"):
        run("renew")


def test_a_renewal_keeps_keys_edits_and_modes() -> None:
    (MEMBER / "raftkv.yaml").write_text("edited")
    (MEMBER / "peer/tls.crt").chmod(0o644)
    kept = contents("*.key") | contents("*.yaml") | contents("ca.crt")
    with time_machine.travel(in_days(400)):
        run("renew")
    assert kept.items() <= contents().items()
    assert all(certificate(path).not_valid_after_utc > in_days(764) for path in contents("tls.crt"))
    assert (MEMBER / "peer/tls.crt").stat().st_mode & 0o777 == 0o644


def test_expired_cas_can_be_replaced() -> None:
    with time_machine.travel(in_days(4000)):
        with pytest.raises(Failure, match="rotate-ca"):
            run("renew")
        for step in ("start", "start", "switch", "finish --skip a,b,no"):
            run(f"rotate-ca {step}")
    certificate(ROOT / "tls.crt").verify_directly_issued_by(certificate(MEMBER / "client/ca.crt"))
    assert certificate(ROOT / "tls.crt").not_valid_after_utc > in_days(4364)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [["revoke a --replace"], ["revoke a", "add a=127.0.0.9:1 --folder-only"]])
def test_a_revocation_covers_earlier_certificates_and_loses_no_key(steps: list[str]) -> None:
    serials, keys = set(), set(contents("*.key").values())
    for step in ("renew", "renew", "rotate-ca start --skip a,b,no", "rotate-ca switch --skip a,b,no"):
        run(step)
        serials.add(certificate(MEMBER / "peer/tls.crt").serial_number)
    for step in steps:
        run(step)
    listed = {one.serial_number for one in x509.load_pem_x509_crl((TOP / "members/b/peer/crl.pem").read_bytes())}
    assert serials <= listed
    assert certificate(MEMBER / "peer/tls.crt").serial_number not in listed
    assert (MEMBER / "peer/tls.key").read_bytes() not in keys
    assert keys < set(contents("*.key").values())
    assert settings(MEMBER).initial_cluster_state == ("new" if len(steps) == 1 else "existing")


@pytest.mark.slow
def test_an_interrupted_revocation_never_certifies_the_stolen_key(monkeypatch: pytest.MonkeyPatch) -> None:
    replacing, left = files.replacing, 0

    def interrupted(path: Path, **options: bool) -> object:
        nonlocal left
        if (left := left - 1) < 0:
            raise KeyboardInterrupt
        return replacing(path, **options)

    run("init a=127.0.0.1:1 --dir one")
    for writes in itertools.count(1):
        stolen, left = Path("one/members/a/peer/tls.key").read_bytes(), writes
        with monkeypatch.context() as patch:
            patch.setattr(files, "replacing", interrupted)
            try:
                run("revoke a --replace --dir one")
                break
            except KeyboardInterrupt:
                pass
        run("renew --dir one")
        assert Path(settings(Path("one/members/a")).peer_key_file).read_bytes() != stolen
        assert stolen in contents("*.key").values()
    assert writes > 6


def endpoint(**given: str) -> str:
    """Return the first endpoint of the library and of raftctl, which must agree."""
    with Client(**given) as library, Session(given).client() as command:
        assert library.endpoints == command.endpoints
        return library.endpoints[0]


def refusal(**given: str) -> str:
    """Return the error of the library, which raftctl must share."""
    with pytest.raises(ValueError, match="of another cluster") as library:
        Client(**given)
    with pytest.raises(ValueError, match="of another cluster"):
        AsyncClient(**given)
    with pytest.raises(Failure) as command:
        Session(given).client()
    assert str(command.value).partition(" ")[2] == str(library.value).partition(" ")[2]
    return str(library.value)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("ETCDCTL_ENDPOINTS", "https://127.0.0.1:7"),
        ("ETCDCTL_ENDPOINTS", "127.0.0.1:1,127.0.0.1:7"),
        ("ETCDCTL_ENDPOINTS", "http://127.0.0.1:1"),
        ("RAFTCTL_ENDPOINTS", "http://127.0.0.1:7"),
        ("ETCDCTL_CACERT", "other/users/root/ca.crt"),
        ("RAFTCTL_CACERT", "other/users/root/ca.crt"),
        ("ETCDCTL_CERT", "other/users/root/tls.crt"),
    ],
)
def test_variables_of_another_cluster_are_refused_beside_a_folder(
    name: str, value: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("init a=127.0.0.1:7 --dir other")
    login = f"{name.partition('_')[0]}_USER"
    for variable, text in {"RAFTCTL_CREDENTIALS": str(ROOT), name: value, login: "root:s3cret"}.items():
        monkeypatch.setenv(variable, text)
    message = refusal()
    assert f"RAFTCTL_CREDENTIALS names '{ROOT}' for https://127.0.0.1:1," in message
    assert f"{name} names '{value}'" in message
    assert "s3cret" not in message
    # A flag overrides the variable, but the login would be sent to the wrong cluster.
    with pytest.raises(Failure, match=f"--credentials names .* {name} names"):
        Session({"credentials": str(ROOT)}).client()
    assert message.endswith(f"`unset {name} {login}`")
    monkeypatch.delenv(name)
    monkeypatch.delenv(login)
    assert endpoint() == "https://127.0.0.1:1"


def test_a_folder_without_endpoints_takes_only_those_that_its_ca_verifies(monkeypatch: pytest.MonkeyPatch) -> None:
    folder = str(MEMBER / "client")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "127.0.0.1:7")
    assert endpoint(credentials=folder) == "https://127.0.0.1:7"
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "http://127.0.0.1:7")
    assert "'http://127.0.0.1:7'" in refusal(credentials=folder)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "https://root:s3,c@ret@127.0.0.1:7")
    assert "names '…@127.0.0.1:7'" in refusal(credentials=folder)


def test_variables_that_agree_with_a_folder_apply(monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copytree(MEMBER / "client", "old")
    for step in ("start", "switch", "finish"):
        run(f"rotate-ca {step} --skip a,b,no")
    monkeypatch.setenv("RAFTCTL_CREDENTIALS", str(ROOT))
    for name, file in {"CACERT": "ca.crt", "CERT": "tls.crt", "KEY": "tls.key"}.items():
        monkeypatch.setenv(f"ETCDCTL_{name}", f"old/{file}")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "HTTPS://LocalHost:3/, [0::1]:5")
    assert endpoint() == "https://LocalHost:3"


def test_a_command_for_a_directory_ignores_the_folder_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCTL_CREDENTIALS", "absent")
    run("renew --endpoints 127.0.0.1:7")
    with pytest.raises(Failure, match="--endpoints: endpoint forwarded has no port"):
        run("renew --endpoints forwarded")


def test_both_clients_take_a_folder_with_the_same_precedence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCTL_CREDENTIALS", str(ROOT))
    assert endpoint() == "https://127.0.0.1:1"
    monkeypatch.setenv("RAFTCTL_ENDPOINTS", "variable:1")
    assert endpoint() == "https://variable:1"
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "other:1")
    assert endpoint(credentials=str(ROOT)) == "https://127.0.0.1:1"
    assert endpoint(credentials=str(ROOT), endpoints="given:1") == "https://given:1"
    assert Session().other("dest-", {}).tls() is None
    for wrong in ("", str(TOP)):
        with pytest.raises(ValueError, match="name a folder of credentials"):
            Client(credentials=wrong)
        with pytest.raises(Failure, match="name a folder of credentials"):
            Session({"credentials": wrong}).client()


def test_the_metric_follows_the_files_that_can_be_used() -> None:
    def days() -> dict[str, int]:
        found = re.findall(r'expiry_timestamp_seconds{flag="(.*?)".* (.*)', metrics.render().decode())
        return {flag: round((float(value) - in_days(0).timestamp()) / 86400) for flag, value in found}

    metrics = CertificateMetrics(settings(shutil.copytree(MEMBER, "machine")))
    first = {"cert-file": 365, "peer-cert-file": 365, "trusted-ca-file": 3653, "peer-trusted-ca-file": 3653}
    assert days() == first
    with time_machine.travel(in_days(100)):
        run("renew")
    shutil.copy(TOP / "members/b/peer/tls.crt", "machine/peer")
    assert days() == first
    shutil.copy(MEMBER / "peer/tls.crt", "machine/peer")
    assert days() == first | {"peer-cert-file": 465}


def test_completion() -> None:
    def complete(words: str, begun: str = "") -> list[str]:
        found = ShellComplete(raftctl, {}, "raftctl", "").get_completions(words.split(), begun)
        return [one.value or one.type for one in found]

    assert complete("cluster", "re") == ["recover", "renew", "revoke"]
    assert complete("cluster revoke") == ["a", "b", "no", "root"]
    assert complete("cluster rotate-ca") == ["start", "switch", "finish"]
    assert complete("cluster init --dir") == ["dir"]
    assert complete("get --credentials") == ["file"]
