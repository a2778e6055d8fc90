"""Tokens and passwords."""

import hmac
import json
from collections.abc import Callable
from itertools import count
from pathlib import Path
from unittest import mock

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from hypothesis import given
from hypothesis import strategies as st

from raftkv.protocol.status import StatusError
from raftkv.store.auth import Caller, passwords
from raftkv.store.auth.tokens import METHODS, JwtTokens, SimpleTokens, TokenError, parse_auth_token
from tests.support.certificates import Authority

NOW = 1_800_000_000.0


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


def test_an_unused_simple_token_expires() -> None:
    clock = Clock()
    tokens = SimpleTokens(300.0, clock)
    tokens.assign("used.1", "a")
    tokens.assign("unused.2", "b")
    clock.now = 299.0
    assert tokens.user("used.1") == "a"
    clock.now = 301.0
    assert tokens.user("unused.2") is None
    assert tokens.user("used.1") == "a"
    clock.now = 602.0
    assert tokens.user("used.1") is None
    assert not len(tokens)


def test_the_least_recently_used_token_makes_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.store.auth.tokens.MAX_SIMPLE_TOKENS", 2)
    tokens = SimpleTokens(300.0, Clock())
    for number in range(3):
        tokens.assign(f"x.{number}", "a")
        tokens.user("x.0")
    assert [tokens.user(f"x.{number}") for number in range(3)] == ["a", None, "a"]


def test_a_remembered_signature_does_not_outlive_its_token() -> None:
    clock, key = Clock(), bytes(64)
    tokens = JwtTokens(method="HS256", private=key, public=key, ttl_seconds=300, now=clock)
    token = tokens.sign("a", 1)
    assert tokens.caller(token) == Caller("a", 1)
    clock.now = 300.0
    assert tokens.caller(token) is None
    assert tokens.caller(tokens.sign("a", 1)) == Caller("a", 1)


@pytest.mark.parametrize(("user", "checks"), [("a", 1), ("a" * 2000, 2)], ids=["short", "long"])
def test_only_short_tokens_are_remembered(user: str, checks: int) -> None:
    tokens = JwtTokens(method="HS256", private=bytes(64), public=bytes(64), ttl_seconds=300, now=Clock())
    token = tokens.sign(user, 1)
    with mock.patch.object(jwt.PyJWS, "decode", autospec=True, side_effect=jwt.PyJWS.decode) as decode:
        assert tokens.caller(token) == tokens.caller(token) == Caller(user, 1)
    assert decode.call_count == checks


def test_revoking_the_tokens_of_one_user_or_of_all() -> None:
    tokens = SimpleTokens(300.0, Clock())
    for number, user in enumerate("aab"):
        tokens.assign(f"x.{number}", user)
    tokens.revoke("a")
    assert [tokens.user(f"x.{number}") for number in range(3)] == [None, None, "b"]
    tokens.revoke(None)
    assert tokens.user("x.2") is None


def test_token_prefixes_are_random_letters() -> None:
    prefixes = {SimpleTokens.new_prefix() for _ in range(100)}
    assert len(prefixes) == 100
    assert all(len(prefix) == 16 and prefix.isalpha() for prefix in prefixes)


@pytest.mark.parametrize(
    ("token", "index"),
    [("abc.12", 12), ("abc", 0), (".1", 0), ("a.x", 0), ("a.-1", 0), ("a.1.2", 0), ("a.٣", 0), ("a." + "9" * 20, 0)],
)
def test_a_simple_token_contains_its_index(token: str, index: int) -> None:
    assert SimpleTokens.index(token) == index


@given(st.text())
def test_any_text_can_be_parsed_as_a_simple_token(token: str) -> None:
    assert SimpleTokens(300.0, Clock()).user(token) is None
    assert SimpleTokens.index(token) >= 0


def pem(key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey) -> tuple[bytes, bytes]:
    encoding = serialization.Encoding.PEM
    private = key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return private, key.public_key().public_bytes(encoding, serialization.PublicFormat.SubjectPublicKeyInfo)


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], tuple[str, str]]:
    """Return the paths of a private and a public key for a method."""
    directory = tmp_path_factory.mktemp("keys")
    curves = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
    found = {method: pem(ec.generate_private_key(curve)) for method, curve in curves.items()}
    found["EdDSA"] = pem(ed25519.Ed25519PrivateKey.generate())
    found["RS"] = found["PS"] = pem(rsa.generate_private_key(public_exponent=65537, key_size=2048))
    found["HS"] = b"a secret of at least sixty-four bytes, the minimum length for HS512", b""
    for method, (private, public) in found.items():
        (directory / f"{method}.key").write_bytes(private)
        (directory / f"{method}.pub").write_bytes(public)

    def files(method: str) -> tuple[str, str]:
        name = method if method in found else method[:2]
        return str(directory / f"{name}.key"), str(directory / f"{name}.pub")

    return files


def jwt_tokens(setting: str, now: float = NOW) -> JwtTokens:
    made = parse_auth_token(setting, ttl_seconds=300, clock=Clock(), now=lambda: now)
    assert isinstance(made, JwtTokens)
    return made


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_tokens_of_every_method_can_be_verified(method: str, keys: Callable[[str], tuple[str, str]]) -> None:
    private, public = keys(method)
    signing = jwt_tokens(f"jwt,sign-method={method},priv-key={private},ttl=10m")
    token = signing.sign("ann", 7)
    assert signing.caller(token) == Caller("ann", 7)
    assert signing.caller(token[:-6] + "AAAAAA") is None
    claims = jwt.decode(token, options={"verify_signature": False})
    assert claims["exp"] == NOW + 600
    assert claims["username"] == "ann"
    assert claims["revision"] == 7
    if not method.startswith("HS"):
        checking = jwt_tokens(f"jwt,sign-method={method},pub-key={public}")
        assert checking.caller(token) == Caller("ann", 7)
        assert not checking.can_sign
        both = jwt_tokens(f"jwt,sign-method={method},pub-key={public},priv-key={private}")
        assert both.caller(token) == Caller("ann", 7)


def test_the_public_key_may_be_a_certificate(tmp_path: Path) -> None:
    certificate, key = Authority(tmp_path).issue("server")
    signing = jwt_tokens(f"jwt,pub-key={certificate},priv-key={key},sign-method=ES256")
    checking = jwt_tokens(f"jwt,pub-key={certificate},sign-method=ES256")
    assert checking.caller(signing.sign("ann", 7)) == Caller("ann", 7)


def test_a_short_ttl_is_accepted_at_start(keys: Callable[[str], tuple[str, str]]) -> None:
    """`exp` has a resolution of one second, so a token with a TTL of one second may expire right after it is signed."""
    private, _ = keys("RS256")
    now = count(NOW + 0.95, 0.1).__next__
    assert parse_auth_token(f"jwt,sign-method=RS256,priv-key={private},ttl=1s", ttl_seconds=300, clock=Clock(), now=now)


def test_pr_15676_a_jwt_without_user_or_revision_is_invalid(keys: Callable[[str], tuple[str, str]]) -> None:
    private, _ = keys("HS256")
    tokens = jwt_tokens(f"jwt,sign-method=HS256,priv-key={private}")
    secret = jwt.Key.load(Path(private).read_bytes(), "HS256")
    good = {"username": "ann", "revision": 7.0}
    assert tokens.caller(jwt.encode(good, secret, "HS256")) == Caller("ann", 7)
    bad: list[dict[str, object]] = [
        {},
        {"username": "ann"},
        {"revision": 7},
        *({**good, "username": name} for name in (None, 1, "", ["ann"], {"a": 1})),
        *({**good, "revision": revision} for revision in (None, "7", -1, 0, 1.5, True, 1 << 64, [7], float("inf"))),
        {**good, "exp": NOW - 1},
        {**good, "exp": NOW},
        {**good, "exp": "soon"},
        {**good, "exp": True},
        {**good, "exp": None},
        {**good, "nbf": NOW + 100},
    ]
    for claims in bad:
        assert tokens.caller(jwt.encode(claims, secret, "HS256")) is None, claims


def test_a_token_signed_with_another_method_or_key_is_invalid(keys: Callable[[str], tuple[str, str]]) -> None:
    """Most importantly, a token signed with the public key as an HMAC secret, or not signed at all."""
    private, public = keys("RS256")
    tokens = jwt_tokens(f"jwt,sign-method=RS256,priv-key={private}")
    claims = {"username": "root", "revision": 1}
    part = jwt.utils.base64url_encode(json.dumps(claims).encode()).decode()
    none = jwt.utils.base64url_encode(b'{"alg":"none"}').decode()
    import hashlib
    import hmac

    head = jwt.utils.base64url_encode(b'{"alg":"HS256"}').decode()
    mac = hmac.new(Path(public).read_bytes(), f"{head}.{part}".encode(), hashlib.sha256).digest()
    forged = f"{head}.{part}.{jwt.utils.base64url_encode(mac).decode()}"
    for token in (f"{none}.{part}.", forged, jwt.encode(claims, jwt.Key.load(Path(private).read_bytes(), "RS512"))):
        assert tokens.caller(token) is None


@pytest.mark.slow
@given(token=st.one_of(st.text(), st.from_regex(r"[\w-]+\.[\w-]+\.[\w-]*")))
def test_any_text_can_be_parsed_as_a_jwt(token: str) -> None:
    secret = b"a secret of at least sixty-four bytes, the minimum length for HS512"
    made = JwtTokens(method="HS256", private=secret, public=secret, ttl_seconds=1, now=lambda: NOW)
    assert made.caller(token) is None


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ("magic", "neither simple nor jwt"),
        ("", "neither simple nor jwt"),
        ("jwt,ttl", "not of the form name=value"),
        ("jwt,ttl=1s,ttl=2s", "ttl is given twice"),
        ("jwt", "invalid auth signature method"),
        ("jwt,sign-method=none", "invalid auth signature method"),
        ("jwt,sign-method=RS256", "missing key data"),
        ("jwt,sign-method=HS256", "missing key data"),
        ("jwt,sign-method=HS256,priv-key={HS256},ttl=never", "ttl"),
        ("jwt,sign-method=HS256,priv-key={HS256},ttl=0", "ttl must be positive"),
        ("jwt,sign-method=RS256,priv-key=/nowhere", "cannot read /nowhere"),
        ("jwt,sign-method=RS256,priv-key={HS256}", ""),
        ("jwt,sign-method=RS256,priv-key={ES256}", ""),
        ("jwt,sign-method=RS256,pub-key={HS256}", ""),
        ("jwt,sign-method=RS256,pub-key={ES256.pub}", "RS256 needs a different type of key"),
        ("jwt,sign-method=ES256,priv-key={ES256},pub-key={RS256.pub}", "keys don't match"),
    ],
)
def test_invalid_settings_are_refused_in_one_line(
    setting: str, words: str, keys: Callable[[str], tuple[str, str]]
) -> None:
    for name in METHODS:
        private, public = keys(name)
        setting = setting.replace(f"{{{name}}}", private).replace(f"{{{name}.pub}}", public)
    with pytest.raises(TokenError) as refused:
        parse_auth_token(setting, ttl_seconds=300, clock=Clock(), now=lambda: NOW)
    text = str(refused.value)
    assert text.startswith("--auth-token: auth: invalid auth options: ")
    assert words in text
    assert "\n" not in text


def test_only_the_same_password_matches_a_hash() -> None:
    hashed = passwords.decode_hash(passwords.hash_password("pässword", 4))
    assert hashed.startswith(b"$2b$04$")
    assert passwords.matches("pässword", hashed)
    assert not passwords.matches("pässwore", hashed)
    assert not passwords.matches("", hashed)
    empty = passwords.decode_hash(passwords.hash_password("", 4))
    assert not passwords.matches("", empty)
    assert not passwords.matches("\0", empty)


def test_a_long_password_from_etcd_is_compared_by_its_first_72_bytes() -> None:
    stored = passwords.decode_hash(passwords.hash_password("ä" * 36, 4))
    assert passwords.matches("ä" * 40, stored)
    assert not passwords.matches("ä" * 35 + "ö" * 5, stored)


@pytest.mark.parametrize("bits", [256, 384, 512])
def test_a_secret_is_its_bytes_even_if_they_are_pem(tmp_path: Path, bits: int) -> None:
    _, key = Authority(tmp_path).issue("secret")
    key.write_bytes(key.read_bytes().replace(b"\n", b"\r\n"))
    tokens = jwt_tokens(f"jwt,sign-method=HS{bits},priv-key={key}")
    signed, _, signature = (token := tokens.sign("ann", 7)).encode().rpartition(b".")
    assert jwt.utils.base64url_decode(signature) == hmac.digest(key.read_bytes(), signed, f"sha{bits}")
    assert tokens.caller(token) == Caller("ann", 7)


def test_a_public_file_is_refused_as_a_secret(tmp_path: Path) -> None:
    certificate, _ = Authority(tmp_path).issue("public")
    public = ed25519.Ed25519PrivateKey.generate().public_key()
    encodings, formats = serialization.Encoding, serialization.PublicFormat
    for data in (
        certificate.read_bytes(),
        certificate.read_text().replace("\n", "\r\n").encode("utf-8-sig"),
        public.public_bytes(encodings.PEM, formats.SubjectPublicKeyInfo),
        public.public_bytes(encodings.DER, formats.SubjectPublicKeyInfo),
        public.public_bytes(encodings.OpenSSH, formats.OpenSSH),
    ):
        (file := tmp_path / "secret").write_bytes(data)
        with pytest.raises(TokenError, match="so others could sign tokens"):
            jwt_tokens(f"jwt,sign-method=HS256,priv-key={file}")


def test_keys_for_tokens_may_have_a_mark_and_blank_lines(tmp_path: Path) -> None:
    certificate, key = Authority(tmp_path).issue("signer")
    for file in (certificate, key):
        file.write_bytes(file.read_text().replace("\n", "\r\n\r\n").encode("utf-8-sig"))
    tokens = jwt_tokens(f"jwt,sign-method=ES256,priv-key={key},pub-key={certificate}")
    assert tokens.caller(tokens.sign("ann", 7)) == Caller("ann", 7)


def test_a_new_password_that_bcrypt_would_truncate_is_refused() -> None:
    longest = passwords.decode_hash(passwords.hash_password("x" * 72, 4))
    assert passwords.matches("x" * 72, longest)
    with pytest.raises(StatusError, match="NUL"):
        passwords.hash_password("a\0a", 4)
    with pytest.raises(StatusError, match="bcrypt: password length exceeds 72 bytes"):
        passwords.hash_password("x" * 73, 4)
