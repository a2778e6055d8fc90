"""A dialer names the certificate with which it calls."""

import base64
import hashlib
import ssl

import pytest

from raftkv.transport.http.tls import DialTls
from raftkv.transport.peer.connection import Dialer
from tests.support.certificates import Authority

TRUSTED_FOR_CLIENTS = bytes.fromhex("300c300a06082b06010505070302")
"""The settings that `openssl x509 -addtrust clientAuth` appends to a certificate."""


@pytest.mark.parametrize(
    ("label", "settings"),
    [("CERTIFICATE", b""), ("X509 CERTIFICATE", b""), ("TRUSTED CERTIFICATE", TRUSTED_FOR_CLIENTS)],
)
def test_it_names_its_certificate_in_every_format_that_openssl_loads(tmp_path, label, settings):
    authority = Authority(tmp_path)
    certificate, key = authority.issue("member")
    der = ssl.PEM_cert_to_DER_cert(certificate.read_text())
    text = base64.encodebytes(der + settings).decode()
    certificate.write_text(f"-----BEGIN {label}-----\n{text}-----END {label}-----\n{authority.file.read_text()}")
    rules = DialTls(certificate=certificate, key=key)
    rules.context()
    assert Dialer(rules).certificates() == {hashlib.sha256(der).digest()}
