"""The reader of PEM files: certificates, keys, CA bundles and revocation lists.

OpenSSL, gRPC's BoringSSL and `cryptography` each stumble over other marks, line ends and blank lines. They get only the
blocks, in their standard form. All bytes around the blocks are ignored, as in Go.
"""

import base64
import binascii
import contextlib
import os
import re
import stat
import warnings
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Literal, NamedTuple
lazy import ssl

lazy from cryptography import x509

from raftkv.system.files import stamp
from raftkv.system.quoting import command
from raftkv.system.text import InputError, decode, read_bytes
lazy from raftkv.system.memory_files import memory_file

type File = str | os.PathLike[str]
type Kind = Literal["certificate", "private key", "public key", "revocation list"]

MAX_BYTES = 16 << 20
"""Maximum size of a file of certificates or keys. A system's bundle of all public CAs has about 200 KiB."""
MAX_LIST_BYTES = 64 << 20
"""Maximum size of a file of revocation lists, which is about a million entries."""

_LABELS: dict[Kind, bytes] = {
    "certificate": rb"(?:TRUSTED |X509 )?CERTIFICATE",
    "private key": rb"(?:[A-Z0-9]{1,16} )?PRIVATE KEY",
    "public key": rb"(?:RSA )?PUBLIC KEY|(?:X509 )?CERTIFICATE",
    "revocation list": rb"X509 CRL",
}
_BLOCK = rb"-----BEGIN (%s)-----(.*?)(?:(-----END \1-----)|(?=-----)|\Z)"
_BOM = b"\xef\xbb\xbf"
_BEFORE_BLOCK = (b"\n", b"\r", _BOM, b"-----")
"""What may precede a block. Anything else on its line comments it out, so that a disabled CA stays untrusted."""
_HEADER = re.compile(rb"^[^:\n]*:.*", re.MULTILINE)
_LINE_CHARACTERS = 64

_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_DIRECTORIES = ("/etc/ssl/certs", "/etc/pki/tls/certs")
"""The places in which Go looks for the system's CAs: the first bundle that exists, and all directories."""

_pipes: dict[tuple[str, int], bytes] = {}
"""The contents of pipes such as a shell's `<(…)`, which can be read only once, by path and inode."""


class Block(NamedTuple):
    """One certificate, key or list."""

    label: bytes
    der: bytes

    @property
    def text(self) -> bytes:
        """The block in standard PEM."""
        encoded = base64.b64encode(self.der)
        lines = (encoded[start : start + _LINE_CHARACTERS] for start in range(0, len(encoded), _LINE_CHARACTERS))
        return b"-----BEGIN %s-----\n%s\n-----END %s-----\n" % (self.label, b"\n".join(lines), self.label)


class Pem(NamedTuple):
    """The blocks of one kind in a file. There is at least one."""

    path: str
    blocks: list[Block]

    @property
    def text(self) -> bytes:
        """The blocks in standard PEM."""
        return b"".join(block.text for block in self.blocks)

    @contextlib.contextmanager
    def for_openssl(self) -> Iterator[str]:
        """Yield the path of a file with these blocks, because the module `ssl` loads keys only from files.

        The file is in memory, so no key reaches a disk. On a system without such files, OpenSSL reads the original.
        """
        with memory_file(self.text, self.path) as path:
            yield path or self.path


def contents(path: File, limit: int = MAX_BYTES) -> bytes:
    """Return the bytes of a file.

    Raises:
        OSError: it cannot be read.
        InputError: it has more than `limit` bytes.
    """
    status = os.stat(path)
    if (pipe := (os.fspath(path), status.st_ino)) in _pipes:
        return _pipes[pipe]
    with open(path, "rb") as file:
        data = read_bytes(file, os.fspath(path), limit)
    if stat.S_ISFIFO(status.st_mode):
        _pipes[pipe] = data
    return data


def read(path: File, kind: Kind) -> Pem:
    """Return the blocks of one kind in a file. Errors are those of `contents` and `parse`."""
    return parse(contents(path, MAX_LIST_BYTES if kind == "revocation list" else MAX_BYTES), os.fspath(path), kind)


def parse(data: bytes, path: str, kind: Kind, *, anywhere: bool = False) -> Pem:
    r"""Return the blocks of one kind in the contents of a file.

    >>> parse(b"\xef\xbb\xbf-----BEGIN X509 CRL-----\r\n\r\nYQ==\r\n-----END X509 CRL-----", "f", "revocation list")[1]
    [Block(label=b'X509 CRL', der=b'a')]

    Args:
        data, path: the contents, and the name of the file for errors.
        kind: what to look for.
        anywhere: whether a block need not begin a line. That always holds for a list, which must not be missed.

    Raises:
        InputError: there is none, or one is damaged or encrypted.
    """
    blocks, data = [], data.removeprefix(_BOM)
    for found in _matches(data, kind, anywhere=anywhere or kind == "revocation list"):
        if found[1].startswith(b"ENCRYPTED") or b"4,ENCRYPTED" in found[2]:
            remedy = command("openssl", "pkey", "-in", path, "-out", "NEW")
            raise InputError(f"the key {path} is encrypted: remove its password with `{remedy}`")
        if (block := _block(found)) is None:
            line = data.count(b"\n", 0, found.start()) + 1
            raise InputError(f"the PEM {kind} in line {line} of {path} is cut short or damaged: copy the file again")
        blocks.append(block)
        if kind == "private key":
            break
    if not blocks:
        raise InputError(f"{path} does not contain a PEM {kind}{_why_not(data, kind)}")
    return Pem(path, blocks)


def certificates(data: bytes) -> list[x509.Certificate]:
    """Return the certificates in a PEM file; none if it is invalid, or only OpenSSL can parse it."""
    try:
        # Older CAs of kubeadm have the serial number 0, of which the library warns.
        with warnings.catch_warnings(action="ignore"):
            return x509.load_pem_x509_certificates(parse(data, "", "certificate").text)
    except ValueError, x509.InvalidVersion:
        return []


def _matches(data: bytes, kind: Kind, *, anywhere: bool = False) -> Iterator[re.Match[bytes]]:
    for found in re.finditer(_BLOCK % _LABELS[kind], data, re.DOTALL):
        if anywhere or found.start() == 0 or data.endswith(_BEFORE_BLOCK, 0, found.start()):
            yield found


def _block(found: re.Match[bytes]) -> Block | None:
    """Return the block of a match; None if it is damaged."""
    try:
        der = base64.b64decode(_HEADER.sub(b"", found[2]).translate(None, b" \t\r\n"), validate=True)
    except binascii.Error:
        return None
    return Block(found[1], der) if der and found[3] else None


def _why_not(data: bytes, kind: Kind) -> str:
    """Return the end of the error for a file without a block."""
    if any(_matches(data, kind, anywhere=True)):
        return " at the start of a line: remove what precedes -----BEGIN"
    with contextlib.suppress(InputError):
        if "\0" not in decode(data, ""):
            return ": check that it is the right file"
    return (
        ": it is in another encoding, such as UTF-16, DER or PKCS#12. Save text as UTF-8, and convert a binary file to "
        "PEM with openssl"
    )


def system_authorities() -> tuple[Block, ...]:
    """Return the CAs that the system trusts. As in Go, SSL_CERT_FILE and SSL_CERT_DIR replace the usual places."""
    own = ssl.get_default_verify_paths()
    bundle = os.environ.get("SSL_CERT_FILE") or next(filter(os.path.isfile, _BUNDLES), "")
    listed = os.environ.get("SSL_CERT_DIR")
    directories = listed.split(os.pathsep) if listed else (*_DIRECTORIES, own.capath)
    files = bundle, own.cafile, os.environ.get("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH")
    paths = tuple(dict.fromkeys(filter(None, (*files, *directories))))
    return _authorities(paths, tuple(stamp(Path(path)) for path in paths))


@lru_cache(1)
def _authorities(paths: tuple[str, ...], stamps: object) -> tuple[Block, ...]:
    """Return the certificates in files and directories, without those that cannot be read. `stamps` ends the cache."""
    files: list[str] = []
    for path in paths:
        try:
            files += [os.path.join(path, name) for name in sorted(os.listdir(path))]
        except OSError:
            files.append(path)
    blocks: list[Block | None] = []
    # A directory has several links to each file.
    for file in {stamp(Path(file)): file for file in files if os.path.isfile(file)}.values():
        with contextlib.suppress(OSError, InputError):
            blocks += map(_block, _matches(contents(file), "certificate"))
    # OpenSSL sorts out damaged certificates, at the first of which gRPC would stop reading.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if hasattr(ssl, "enum_certificates"):
        # Windows keeps its CAs in a store.
        context.load_default_certs()
        blocks += [Block(b"CERTIFICATE", der) for der in context.get_ca_certs(binary_form=True)]
    usable = []
    # Like Go, omit certificates with OpenSSL's trust settings, which may be there to distrust them.
    for block in dict.fromkeys(block for block in blocks if block and block.label == b"CERTIFICATE"):
        with contextlib.suppress(ssl.SSLError):
            context.load_verify_locations(cadata=block.der)
            usable.append(block)
    return tuple(usable)
