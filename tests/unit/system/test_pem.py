"""PEM files as people save them are read alike by a member and by the client, or refused with their cause."""

import os
from pathlib import Path

import pytest

from raftkv.client import ClientTls
from raftkv.protocol.tls_report import describe_pem
from raftkv.system import pem
from raftkv.transport.http.revocations import Revocations
from raftkv.transport.http.tls import DialTls, Tls, handshake_in_memory
from tests.support.certificates import Authority
from tests.support.skips import needs_proc

BOM = b"\xef\xbb\xbf"
PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
FORMS = {
    "mark": lambda data: BOM + data,
    "crlf": lambda data: data.replace(b"\n", b"\r\n"),
    "blank lines": lambda data: BOM + b"\r\n" + data.replace(b"\n", b" \r\n\r\n"),
    "other bytes": lambda data: b"\xff\xfe\n\0\nBag Attributes: \xe9\n" + data + b"\x1a",
    "other block": lambda data: PARAMETERS + data,
    "no last line end": bytes.strip,
}


@needs_proc
@pytest.mark.parametrize("form", FORMS)
def test_the_form_of_a_file_makes_no_difference(tmp_path, form):
    authority = Authority(tmp_path)
    certificate, key = authority.issue("member")
    revoked = authority.revoke(certificate)
    client = ClientTls(ca=authority.file, certificate=certificate, key=key)
    expected = client.read(), describe_pem(certificate.read_bytes()), Revocations(revoked).serials
    for file in (authority.file, certificate, key, revoked):
        file.write_bytes(FORMS[form](file.read_bytes()))
    assert (client.read(), describe_pem(certificate.read_bytes()), Revocations(revoked).serials) == expected
    server = Tls(certificate=certificate, key=key, client_ca=authority.file)
    handshake_in_memory(
        server.context(), DialTls(certificate=certificate, key=key, ca=authority.file).context(), "localhost"
    )


@pytest.mark.parametrize("form", [BOM, b""])
def test_joined_files_keep_all_their_blocks(tmp_path, form):
    data = b"".join(form + Authority(tmp_path, name).file.read_bytes().strip() for name in "ab")
    assert [one.subject for one in describe_pem(data)] == ["a", "b"]


def test_a_ca_that_is_commented_out_is_not_trusted(tmp_path):
    data = b"#" + b"".join(Authority(tmp_path, name).file.read_bytes() for name in "ab")
    assert [one.subject for one in describe_pem(data)] == ["b"]


@needs_proc
@pytest.mark.parametrize("form", FORMS)
def test_openssl_gets_a_key_from_memory(tmp_path, form):
    _, key = Authority(tmp_path).issue("member")
    standard = key.read_bytes()
    key.write_bytes(FORMS[form](standard))
    with pem.read(key, "private key").for_openssl() as path:
        assert (os.readlink(path), Path(path).read_bytes()) == ("/memfd:raftkv (deleted)", standard)
        assert not os.get_inheritable(int(Path(path).name))
    assert not os.path.exists(path)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda data: data.decode().encode("utf-16"), "another encoding"),
        (lambda data: data.decode().encode("utf-16-le"), "another encoding"),
        (lambda data: pem.parse(data, "", "certificate").blocks[0].der, "another encoding"),
        (lambda data: data + data[:100], "cut short or damaged"),
        (lambda data: b"  " + data, "at the start of a line"),
        (lambda data: data + bytes(pem.MAX_BYTES), "longer than the limit"),
    ],
)
def test_a_refusal_names_the_file_and_the_cause(tmp_path, change, words):
    file = Authority(tmp_path).file
    file.write_bytes(change(file.read_bytes()))
    for load in (ClientTls(ca=file).read, DialTls(ca=file).context):
        with pytest.raises(ValueError, match=words) as refusal:
            load()
        assert str(file) in str(refusal.value)


@needs_proc
def test_a_pipe_can_be_read_again(tmp_path):
    data = Authority(tmp_path).file.read_bytes()
    reading, writing = os.pipe()
    os.write(writing, data)
    os.close(writing)
    with open(reading, "rb"):
        assert [ClientTls(ca=f"/dev/fd/{reading}").read().roots for _ in range(2)] == [data, data]


DAMAGED = pem.Block(b"CERTIFICATE", b"abc").text


def test_a_damaged_ca_of_the_system_does_not_hide_the_others(tmp_path, monkeypatch):
    file = Authority(tmp_path).file
    own = file.read_bytes()
    file.write_bytes(DAMAGED + own)
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "none"))
    monkeypatch.delenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", raising=False)
    assert ClientTls().credentials("localhost:1", 1).roots == own
    assert len(DialTls().context().get_ca_certs()) == 1
    file.unlink()
    assert ClientTls().credentials("localhost:1", 1).roots is None
    assert DialTls().context().get_ca_certs() == []


def test_the_refusal_of_a_damaged_block_has_no_position_in_c_code(tmp_path):
    (file := tmp_path / "ca.pem").write_bytes(DAMAGED)
    with pytest.raises(ValueError, match=r"ca\.pem is damaged, or of a type that OpenSSL lacks: replace"):
        DialTls(ca=file).context()
