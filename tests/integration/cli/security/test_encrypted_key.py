"""An encrypted private key is reported as an error. OpenSSL would prompt for its password on the terminal and wait."""

import fcntl
import os
import pty
import subprocess
import termios
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from raftctl.failure import BAD_ARGUMENTS
from raftkv.client import Client, ClientTls
from raftkv.transport.http.tls import DialTls
from tests.integration.cli.raftkv_command import BOUND_SECONDS, COMMAND, environment
from tests.support.certificates import Authority
from tests.support.programs.in_process import raftctl

MESSAGE = "the key {0} is encrypted: remove its password with `openssl pkey -in {0} -out NEW`"


@pytest.fixture
def pair(tmp_path: Path) -> tuple[Path, Path]:
    certificate, file = Authority(tmp_path / "ca").issue("server")
    key = serialization.load_pem_private_key(file.read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"s3cret")
    file.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, encryption)
    )
    return certificate, file


def run_on_terminal(directory: Path, *arguments: str) -> tuple[int, str, str]:
    """Run raftkv on a terminal, and return its exit code, its stderr and what the terminal shows."""
    ours, theirs = pty.openpty()
    try:
        process = subprocess.Popen(
            [*COMMAND, *arguments],
            cwd=directory,
            env=environment(),
            stdin=theirs,
            stdout=theirs,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(theirs, termios.TIOCSCTTY, 0),
        )
        try:
            _, errors = process.communicate(timeout=BOUND_SECONDS)
        finally:
            process.kill()
            process.wait()
        os.write(theirs, b"end")
        return process.returncode, errors, os.read(ours, 10_000).decode()
    finally:
        os.close(theirs)
        os.close(ours)


@pytest.mark.parametrize("prefix", ["", "peer-"])
def test_raftkv_does_not_start_and_does_not_prompt(tmp_path: Path, pair: tuple[Path, Path], prefix: str) -> None:
    directory = tmp_path / "run"
    directory.mkdir()
    certificate, key = pair
    flags = [f"--{prefix}cert-file", str(certificate), f"--{prefix}key-file", str(key)]
    family = "peer" if prefix else "client"
    urls = [f"--listen-{family}-urls", "https://127.0.0.1:0"]
    urls += [
        "--advertise-client-urls" if family == "client" else "--initial-advertise-peer-urls",
        "https://127.0.0.1:1",
    ]
    code, errors, shown = run_on_terminal(directory, *flags, *urls)
    assert (code, shown) == (1, "end")
    assert [line for line in errors.splitlines() if line.startswith("raftkv: ")] == [
        f"raftkv: cannot use the TLS files: {MESSAGE.format(key)}; check {flags[2]}"
    ], errors
    assert not list(directory.iterdir()), "a failed start must not create files"


def test_connecting_with_an_encrypted_key_is_an_error(pair: tuple[Path, Path]) -> None:
    with pytest.raises(ValueError, match=MESSAGE.format(pair[1])):
        DialTls(certificate=pair[0], key=pair[1]).context()


@pytest.fixture(params=["traditional", "pkcs8"])
def encrypted(pair: tuple[Path, Path], request: pytest.FixtureRequest) -> tuple[Path, Path]:
    """An encrypted key in each of the two formats. Only one of them says so in its first line."""
    if request.param == "pkcs8":
        key = serialization.load_pem_private_key(pair[1].read_bytes(), b"s3cret")
        encryption = serialization.BestAvailableEncryption(b"s3cret")
        pair[1].write_bytes(
            key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
        )
    return pair


@pytest.mark.parametrize("by", ["flags", "variables", "destination"])
def test_raftctl_names_the_file_and_the_command_that_decrypts_it(encrypted: tuple[Path, Path], by: str) -> None:
    certificate, key = map(str, encrypted)
    arguments, variables = ["--endpoints=https://127.0.0.1:1"], {}
    if by == "flags":
        arguments += ["--cert", certificate, "--key", key, "get", "x"]
    elif by == "variables":
        variables = {"RAFTCTL_CERT": certificate, "RAFTCTL_KEY": key}
        arguments += ["get", "x"]
    else:
        arguments += ["make-mirror", "127.0.0.1:2", "--dest-cert", certificate, "--dest-key", key]
        arguments += ["--dest-insecure-transport=false"]
    result = raftctl(*arguments, **variables)
    assert (result.status, result.stdout) == (BAD_ARGUMENTS, b"")
    assert result.stderr == f"Error: {MESSAGE.format(key)}\n"


def test_the_python_client_names_the_file(encrypted: tuple[Path, Path]) -> None:
    with pytest.raises(ValueError, match=f"the key {encrypted[1]} is encrypted"):
        Client("127.0.0.1:1", tls=ClientTls(certificate=encrypted[0], key=encrypted[1]))
