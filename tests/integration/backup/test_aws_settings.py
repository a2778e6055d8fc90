"""The settings of AWS: each one takes effect, or is refused by its name."""

import contextlib
import http.server
import json
import logging
import os
import re
import select
import shutil
import socket
import subprocess
import traceback
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from raftkv.backup.archive import ArchiveError, open_bucket
from raftkv.backup.archive.aws import MAX_FILE_BYTES, REFUSED, read_settings
from tests.support.buckets import clear_aws_settings
from tests.support.certificates import Authority
from tests.support.paths import ROOT
from tests.support.programs.s3_mock import error as s3_error
from tests.support.programs.s3_mock import s3_mock
from tests.support.programs.s3_proxy import serving

type Configure = Callable[..., None]
KEY = {"ACCESS_KEY_ID": "variable", "SECRET_ACCESS_KEY": "s3cret"}
ROLE = "arn:aws:iam::123456789012:role/backup"
TEMPORARY = {"SecretAccessKey": "s3cret", "SessionToken": "s3cret-token", "Expiration": "2999-01-01T00:00:00Z"}
NO_KEY = dict.fromkeys(KEY, "")
NOWHERE = "http://127.0.0.1:1"


class Amazon(http.server.BaseHTTPRequestHandler):
    """Hands out credentials as STS, ECS and EC2 do, and answers a read with the key and the region of its signature.

    It also poses as a proxy, which answers the requests itself.
    """

    def do_GET(self) -> None:
        if self.path == "/container":
            self.respond(json.dumps({"AccessKeyId": "container", "Token": "s3cret-token", **TEMPORARY}))
        elif self.path.endswith("/security-credentials/"):
            self.respond("role")
        elif self.path.endswith("/security-credentials/role"):
            self.respond(json.dumps({"AccessKeyId": "instance", "Token": "s3cret-token", **TEMPORARY}))
        elif self.path.endswith("/request"):
            self.respond(f"{self.path} {self.headers.get('x-amz-security-token', '')}".strip())
        else:
            assert self.path == "/bucket/signer"
            self.respond(" ".join(*re.findall(r"Credential=(\w+)/\d+/([\w-]+)/", self.headers["Authorization"])))

    def do_PUT(self) -> None:
        assert self.path == "/latest/api/token"
        self.respond("s3cret-token")

    def do_CONNECT(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as server:
            other = {self.connection: server, server: self.connection}
            with contextlib.suppress(OSError):
                while data := (ready := select.select([*other], [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

    def do_POST(self) -> None:
        (action,) = re.findall(r"Action=(\w+)", self.rfile.read(int(self.headers["Content-Length"])).decode())
        fields = "".join(f"<{name}>{value}</{name}>" for name, value in {"AccessKeyId": action, **TEMPORARY}.items())
        self.respond(f"<Response><{action}Result><Credentials>{fields}</Credentials></{action}Result></Response>")

    def respond(self, body: str) -> None:
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with serving(Amazon) as url:
        yield url


@pytest.fixture
def configure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Configure:
    """A function that writes ~/.aws/config, and sets variables, whose names lack "AWS_"."""
    clear_aws_settings(monkeypatch)
    for name in [name for name in os.environ if name.upper().endswith("_PROXY")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".aws").mkdir()

    def apply(config: str = "", **variables: object) -> None:
        if config:
            (tmp_path / ".aws/config").write_text(config)
        # Never ask the metadata service of the machine that runs the tests.
        if "ACCESS_KEY_ID" not in variables:
            variables["EC2_METADATA_DISABLED"] = "true"
        for name, value in variables.items():
            monkeypatch.setenv(f"AWS_{name}", str(value))

    return apply


def signer() -> str:
    return open_bucket("s3://bucket").get("signer").decode()


def request() -> str:
    """Return the target of a request as the server or the proxy sees it, and its session token."""
    return open_bucket("s3://bucket").get("request").decode()


def key(name: str) -> str:
    return f"aws_access_key_id = {name}\naws_secret_access_key = s3cret\n"


def test_the_more_specific_variable_wins_and_an_empty_one_is_unset(configure: Configure, endpoint: str) -> None:
    configure(**KEY, ENDPOINT_URL=NOWHERE, ENDPOINT_URL_S3=f"{endpoint}/", REGION="one", DEFAULT_REGION="two")
    assert signer() == "variable one"
    configure(**KEY, ENDPOINT_URL=endpoint, ENDPOINT_URL_S3="", REGION="", PROFILE="")
    assert signer() == "variable two"
    configure(**KEY, BUCKET="other", ALLOW_HTTP="true", VIRTUAL_HOSTED_STYLE_REQUEST="false")
    assert signer() == "variable two"


def test_every_empty_variable_is_unset(configure: Configure, endpoint: str, tmp_path: Path) -> None:
    """botocore and obstore each read some of these by themselves."""
    names = (
        "ACCESS_KEY_ID SECRET_ACCESS_KEY SESSION_TOKEN PROFILE DEFAULT_PROFILE REGION DEFAULT_REGION CA_BUNDLE "
        "CONFIG_FILE SHARED_CREDENTIALS_FILE CREDENTIAL_FILE ROLE_ARN WEB_IDENTITY_TOKEN_FILE "
        "CONTAINER_CREDENTIALS_FULL_URI "
        "CONTAINER_CREDENTIALS_RELATIVE_URI ENDPOINT_URL_S3 RETRY_MODE MAX_ATTEMPTS DEFAULTS_MODE CHECKSUM_ALGORITHM "
        "SERVER_SIDE_ENCRYPTION UNSIGNED_PAYLOAD REQUEST_PAYER CONDITIONAL_PUT DISABLE_BULK_DELETE ALLOW_HTTP TIMEOUT"
    )
    (tmp_path / ".aws/credentials").write_text(f"[default]\n{key('default')}")
    empty = dict.fromkeys([*names.split(), *(name.removeprefix("AWS_") for name in REFUSED)], "")
    configure(**empty, ENDPOINT_URL=endpoint)
    assert (signer(), request()) == ("default us-east-1", "/bucket/request")


@pytest.mark.parametrize("name", ["credentials", "config"])
def test_credentials_that_are_renewed_in_their_file_are_used(
    configure: Configure, endpoint: str, tmp_path: Path, name: str
) -> None:
    configure(ENDPOINT_URL=endpoint)
    bucket, path, new = open_bucket("s3://bucket"), tmp_path / ".aws" / name, tmp_path / "new"
    for identity in ("first", "second"):
        path.write_text(f"[default]\n{key(identity)}")
        assert bucket.get("signer").decode() == f"{identity} us-east-1"
    # Kubernetes replaces the target of a link.
    new.write_text(f"[default]\n{key('linked')}")
    path.unlink()
    path.symlink_to(new)
    assert bucket.get("signer").decode() == "linked us-east-1"


def test_refused_credentials_are_fetched_again(configure: Configure, tmp_path: Path) -> None:
    with s3_mock() as mock:
        mock.rules.append(
            lambda _, headers: s3_error(400, "ExpiredToken") if "=old/" in headers["Authorization"] else None
        )
        configure(f"[default]\ncredential_process = cat {tmp_path}/key\n", ENDPOINT_URL=mock.endpoint)
        (tmp_path / "key").write_text(json.dumps({**TEMPORARY, "Version": 1, "AccessKeyId": "old"}))
        bucket = open_bucket("s3://bucket")
        with pytest.raises(ArchiveError, match="renew the temporary credentials"):
            bucket.list()
        (tmp_path / "key").write_text(json.dumps({**TEMPORARY, "Version": 1, "AccessKeyId": "new"}))
        assert bucket.list() == {}


def test_profiles_and_variables_have_the_usual_precedence(configure: Configure, endpoint: str, tmp_path: Path) -> None:
    (tmp_path / ".aws/credentials").write_text(f"[default]\n{key('default')}[backup]\n{key('named')}")
    configure(f"[default]\nendpoint_url = {endpoint}\n[profile backup]\nendpoint_url = {endpoint}\nregion = one\n")
    assert signer() == "default us-east-1"
    configure(PROFILE="backup")
    assert signer() == "named one"
    (tmp_path / "keys").write_text(f"[backup]\n{key('moved')}")
    (tmp_path / "config").write_text(f"[profile backup]\nendpoint_url = {endpoint}\nregion = two\n")
    configure(SHARED_CREDENTIALS_FILE=tmp_path / "keys", CONFIG_FILE=tmp_path / "config")
    assert signer() == "moved two"
    configure(**KEY, REGION="three")
    assert signer() == "variable three"


def test_roles_are_assumed(configure: Configure, endpoint: str, tmp_path: Path) -> None:
    configure(ENDPOINT_URL_S3=endpoint, ENDPOINT_URL_STS=endpoint)
    configure(CONTAINER_CREDENTIALS_FULL_URI=f"{endpoint}/container")
    assert signer() == "container us-east-1"
    (tmp_path / "token").write_text("s3cret-identity")
    configure(ROLE_ARN=ROLE, WEB_IDENTITY_TOKEN_FILE=tmp_path / "token")
    assert signer() == "AssumeRoleWithWebIdentity us-east-1"
    configure(f"[default]\nrole_arn = {ROLE}\nsource_profile = user\n[profile user]\n{key('user')}")
    assert signer() == "AssumeRole us-east-1"


def test_credentials_are_awaited_and_renewed(configure: Configure, endpoint: str, tmp_path: Path) -> None:
    configure(f"[default]\ncredential_process = cat {tmp_path}/key\n", ENDPOINT_URL=endpoint)
    bucket, soon = open_bucket("s3://bucket"), (datetime.now(UTC) + timedelta(minutes=9)).isoformat()
    with pytest.raises(ArchiveError, match=r"^cannot get credentials for S3 \(.*custom-process"):
        bucket.get("signer")
    for name in ("first", "second"):
        (tmp_path / "key").write_text(json.dumps({**TEMPORARY, "Version": 1, "AccessKeyId": name, "Expiration": soon}))
        assert bucket.get("signer").decode() == f"{name} us-east-1"


@pytest.mark.parametrize(
    ("config", "variables", "url"),
    [
        ("", {}, "https://s3.us-west-2.amazonaws.com/b"),
        ("", {"ENDPOINT_URL": "http://app_minio_1:9000", "REGION": "site_1"}, "http://app_minio_1:9000/b"),
        ("", {"REGION": "cn-north-1"}, "https://s3.cn-north-1.amazonaws.com.cn/b"),
        ("", {"USE_FIPS_ENDPOINT": "true"}, "https://b.s3-fips.us-west-2.amazonaws.com"),
        ("", {"USE_DUALSTACK_ENDPOINT": "true"}, "https://s3.dualstack.us-west-2.amazonaws.com/b"),
        (
            "",
            {"ENDPOINT_URL": NOWHERE, "IGNORE_CONFIGURED_ENDPOINT_URLS": "true"},
            "https://s3.us-west-2.amazonaws.com/b",
        ),
        ("[default]\ns3 =\n  addressing_style = virtual", {"ENDPOINT_URL": "https://host"}, "https://b.host"),
    ],
)
def test_the_endpoint_follows_the_settings(
    configure: Configure, config: str, variables: dict[str, str], url: str
) -> None:
    configure(config, **{"REGION": "us-west-2", **variables})
    assert read_settings("b").bucket_url == url


@pytest.mark.parametrize(
    ("config", "variables", "error"),
    [
        *(("", {name.removeprefix("AWS_"): "s3cret"}, f"^{name} is not supported") for name in REFUSED),
        ("", {}, "^found no credentials"),
        ("", {"SECRET_ACCESS_KEY": "s3cret"}, "^AWS_SECRET_ACCESS_KEY has no effect without AWS_ACCESS_KEY_ID"),
        ("", {**KEY, "ROLE_ARN": ROLE}, "^AWS_ROLE_ARN has no effect"),
        ("", {**KEY, "PROFILE": "absent"}, r"ProfileNotFound, absent\): check AWS_PROFILE"),
        ("", {"CONFIG_FILE": "/absent"}, "^AWS_CONFIG_FILE is '/absent', which cannot be read"),
        ("", {**KEY, "CA_BUNDLE": "/absent"}, "^AWS_CA_BUNDLE is '/absent', which cannot be read"),
        ("", {**KEY, "CA_BUNDLE": __file__}, "^AWS_CA_BUNDLE: .* does not contain a PEM certificate"),
        ("", {"REGION": "one\n"}, "^AWS_REGION .* is not a region"),
        ("", {"ENDPOINT_URL": "http://127.0.0.1:99999"}, "^AWS_ENDPOINT_URL is invalid"),
        (f"[default]\nrole_arn = {ROLE}\nsource_profile = absent", {}, 'source_profile "absent"'),
        ("s3cret", {}, r"ConfigParseError, .*/\.aws/config"),
        ("[default]\nendpoint_url = http://a:s3cret@127.0.0.1", {"ENDPOINT_URL": ""}, "^endpoint_url of the AWS"),
        (f"[default]\nrole_arn = {ROLE}\nmfa_serial = 1", {}, "^mfa_serial"),
        ("[default]\ns3 =\n  use_accelerate_endpoint = true", {}, "^use_accelerate_endpoint"),
        ("[default]\ncredential_process = sh -c 'echo s3cret >&2; false'", {}, "^cannot get credentials"),
    ],
)
def test_a_mistake_is_named_without_showing_a_secret(
    configure: Configure, config: str, variables: dict[str, str], error: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    configure(config, **{"ENDPOINT_URL": NOWHERE, **variables})
    with pytest.raises(ArchiveError, match=error) as raised:
        signer()
    assert "s3cret" not in "".join(traceback.format_exception(raised.value)) + caplog.text


@pytest.mark.parametrize(
    ("wrong", "advice", "right"),
    [
        ({"SECRET_ACCESS_KEY": ""}, "set both, or neither", KEY),
        ({"REGION": "US East"}, "use a name such as us-east-1", {"REGION": "us-east-1"}),
        (NO_KEY, "or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", KEY),
        ({"CONFIG_FILE": "/absent"}, "check the path", {"CONFIG_FILE": os.devnull}),
        ({**NO_KEY, "PROFILE": "absent"}, "check AWS_PROFILE", {"PROFILE": "plain"}),
        ({**NO_KEY, "PROFILE": "mfa"}, "use a profile that asks for no code", {"PROFILE": "plain"}),
        ({**NO_KEY, "PROFILE": "accelerated"}, "use a profile without it", {"PROFILE": "plain"}),
    ],
)
def test_a_mistake_is_corrected_as_advised(
    configure: Configure, endpoint: str, wrong: dict[str, str], advice: str, right: dict[str, str]
) -> None:
    profiles = f"[profile plain]\n{key('variable')}[profile mfa]\nrole_arn = {ROLE}\nmfa_serial = 1\n"
    profiles += "[profile accelerated]\ns3 =\n  use_accelerate_endpoint = true"
    configure(profiles, EC2_METADATA_DISABLED="true", **{**KEY, "ENDPOINT_URL": endpoint, **wrong})
    with pytest.raises(ArchiveError, match=advice):
        signer()
    configure(**right)
    assert signer() == "variable us-east-1"


@pytest.mark.soak
def test_every_refused_variable_is_replaced_as_advised(
    configure: Configure, endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replaced = set()

    def replace(name: str, config: str = "", **variables: object) -> None:
        """Set a refused variable, and then, in its place, the settings that its error names."""
        monkeypatch.setenv(name, "true")
        with pytest.raises(ArchiveError, match=f"^{name} is not supported: unset it, and use ") as raised:
            signer()
        assert variables.keys() <= {*re.findall(r"\w+", str(raised.value))}
        monkeypatch.delenv(name)
        for variable, value in variables.items():
            monkeypatch.setenv(variable, str(value))
        (tmp_path / ".aws/config").write_text(config)
        replaced.add(name)

    for name in ("AWS_ENDPOINT", "AWS_S3_ENDPOINT", "AWS_S3_ENDPOINT_URL"):
        configure(**KEY, ENDPOINT_URL=NOWHERE)
        replace(name, AWS_ENDPOINT_URL=endpoint)
        assert signer() == "variable us-east-1"
    replace("AWS_S3_EXPRESS")
    assert request() == "/bucket/request"

    # The identity. An empty variable counts as unset.
    configure(**NO_KEY, EC2_METADATA_DISABLED="", EC2_METADATA_SERVICE_ENDPOINT=NOWHERE)
    replace("AWS_METADATA_ENDPOINT", AWS_EC2_METADATA_SERVICE_ENDPOINT=endpoint)
    assert signer() == "instance us-east-1"
    (tmp_path / "token").write_text("s3cret-identity")
    configure(ROLE_ARN=ROLE, WEB_IDENTITY_TOKEN_FILE=tmp_path / "token", ENDPOINT_URL=NOWHERE, ENDPOINT_URL_S3=endpoint)
    replace("AWS_STS_ENDPOINT", AWS_ENDPOINT_URL_STS=endpoint)
    assert signer() == "AssumeRoleWithWebIdentity us-east-1"
    replace("AWS_SKIP_SIGNATURE", AWS_ACCESS_KEY_ID="first", AWS_SECRET_ACCESS_KEY="s3cret")
    assert signer() == "first us-east-1"
    replace("AWS_ACCESS_KEY", AWS_ACCESS_KEY_ID="second")
    replace("AWS_SECRET_KEY", AWS_SECRET_ACCESS_KEY="s3cret-second")
    assert signer() == "second us-east-1"
    replace("AWS_TOKEN", AWS_SESSION_TOKEN="s3cret-token")
    assert request() == "/bucket/request s3cret-token"

    # Trust and proxies. Only a proxy can reach a host in the domain "invalid".
    authority = Authority(tmp_path)
    with serving(Amazon, authority.issue("s3", ["127.0.0.1", "s3.invalid"])) as secure:
        configure(SESSION_TOKEN="", ENDPOINT_URL_S3=secure)
        replace("AWS_ALLOW_INVALID_CERTIFICATES", AWS_CA_BUNDLE=authority.file)
        assert request() == "/bucket/request"
        configure(ENDPOINT_URL_S3=secure.replace("127.0.0.1", "s3.invalid"))
        replace("AWS_PROXY_URL", HTTPS_PROXY=endpoint, HTTP_PROXY=endpoint)
        assert request() == "/bucket/request"
        configure(ENDPOINT_URL_S3="http://s3.invalid", CA_BUNDLE="")
        assert request() == "http://s3.invalid/bucket/request"
        monkeypatch.setenv("HTTP_PROXY", secure)
        replace("AWS_PROXY_CA_CERTIFICATE", AWS_CA_BUNDLE=authority.file)
        assert request() == "http://s3.invalid/bucket/request"
        replace("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "[default]\ns3 =\n  addressing_style = virtual")
        assert request() == "http://bucket.s3.invalid/request"
        configure(ENDPOINT_URL_S3=endpoint)
        replace("AWS_PROXY_EXCLUDES", NO_PROXY="127.0.0.1")
        assert request() == "/bucket/request"
    assert replaced == REFUSED.keys()


def test_the_reference_names_every_refused_variable() -> None:
    page = (ROOT / "docs/backup.md").read_text()
    assert [name for name in REFUSED if f"`{name}`" not in page] == []


def test_a_ca_bundle_replaces_the_authorities_of_the_system(
    configure: Configure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, other = Authority(tmp_path), Authority(tmp_path, "other")
    (tmp_path / "both.pem").write_bytes(other.file.read_bytes() + authority.file.read_bytes())
    with serving(Amazon, authority.issue("s3")) as url:
        configure(**KEY, ENDPOINT_URL=url)
        with pytest.raises(ArchiveError, match=r"UnknownIssuer\): set AWS_CA_BUNDLE"):
            signer()
        configure(**KEY, CA_BUNDLE=__file__)
        with pytest.raises(ArchiveError, match="check that it is the right file"):
            signer()
        configure(**KEY, CA_BUNDLE=tmp_path / "both.pem")
        assert signer()
        configure(f"[default]\nca_bundle = {authority.file}", CA_BUNDLE="")
        assert signer()
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
        configure("[default]")
        assert signer()
        configure(CA_BUNDLE=other.file)
        with pytest.raises(ArchiveError, match="UnknownIssuer"):
            signer()


@pytest.mark.parametrize(
    ("flaw", "error"),
    [({"expired": True}, r"Expired\): renew"), ({"hosts": ["localhost"]}, r"NotValidForName\): use a host name")],
)
def test_a_flawed_certificate_has_its_own_remedy(
    configure: Configure, tmp_path: Path, flaw: dict[str, Any], error: str
) -> None:
    authority = Authority(tmp_path)
    with serving(Amazon, authority.issue("s3", **flaw)) as url:
        configure(**KEY, ENDPOINT_URL=url, CA_BUNDLE=authority.file)
        with pytest.raises(ArchiveError, match=error):
            signer()
    with serving(Amazon, authority.issue("s3", ["localhost"])) as url:
        configure(**KEY, ENDPOINT_URL=url.replace("127.0.0.1", "localhost"))
        assert signer()


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_a_self_signed_certificate_must_not_be_that_of_a_ca(configure: Configure, tmp_path: Path) -> None:
    def connect(constraint: str) -> str:
        command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=s3 -out s3.pem -keyout s3.key"
        command += f" -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints={constraint}"
        subprocess.run(command.split(), cwd=tmp_path, capture_output=True, check=True)
        with serving(Amazon, (tmp_path / "s3.pem", tmp_path / "s3.key")) as url:
            configure(**KEY, ENDPOINT_URL=url, CA_BUNDLE=tmp_path / "s3.pem")
            return signer()

    with pytest.raises(ArchiveError, match=r"CaUsedAsEndEntity\): .*CA:FALSE"):
        connect("CA:TRUE")
    assert connect("CA:FALSE")


@pytest.mark.parametrize("name", ["config", "credentials"])
def test_a_file_that_botocore_cannot_read_is_refused_with_the_cause(
    configure: Configure, tmp_path: Path, name: str
) -> None:
    configure(ENDPOINT_URL=NOWHERE)
    path, text = tmp_path / ".aws" / name, "[default]\r\nregion = eu-west-1\r\n"
    for data, error in (
        (text.encode("utf-8-sig"), "begins with a BOM"),
        (text.encode("utf-16"), "save it as UTF-8"),
        (bytes(MAX_FILE_BYTES + 1), "longer than the limit"),
    ):
        path.write_bytes(data)
        with pytest.raises(ArchiveError, match=f"{name}.* {error}"):
            read_settings("b")
    path.write_bytes(text.encode())
    assert read_settings("b").region == "eu-west-1"
