"""A Docker engine, an image of this repository, and `docker compose` projects that use them."""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.programs.foreign import PYTHON, cached, install_python

DEFAULT_BASE = "python:3.15-slim"
DEBIAN = "http://deb.debian.org/debian"
CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")
ENGINE_SECONDS = 30.0
HEALTHY_SECONDS = 240.0
LONG_TIMEOUTS = ("--command-timeout", "80s", "--dial-timeout", "80s")


def run(*command: str, env: Mapping[str, str] | None = None, seconds: float = 300.0) -> str:
    """Run a command and return its output.

    Raises:
        AssertionError: the command fails. The message contains all its output.
    """
    done = subprocess.run(
        command, cwd=ROOT, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds
    )
    assert done.returncode == 0, f"{' '.join(command)}: {done.returncode}\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}"
    return done.stdout


def succeeds(*command: str, env: Mapping[str, str] | None = None) -> bool:
    """Return whether a command exists and succeeds."""
    try:
        run(*command, env=env, seconds=30.0)
    except AssertionError, OSError, subprocess.TimeoutExpired:
        return False
    return True


@contextlib.contextmanager
def private_engine() -> Iterator[dict[str, str]]:
    """Run a private engine without docker0 and firewall rules. Its data is in a temporary directory, which is removed
    at the end."""
    if os.geteuid() != 0 or shutil.which("dockerd") is None:
        pytest.skip("no Docker engine is running, and starting one needs root and dockerd")
    with tempfile.TemporaryDirectory(prefix="raftkv-engine-", ignore_cleanup_errors=True) as directory:
        socket, log = f"unix://{directory}/docker.sock", Path(directory, "log")
        command = [
            *("dockerd", "--host", socket, "--bridge", "none", "--iptables=false", "--ip6tables=false"),
            "--ip-forward=false",
            *("--data-root", f"{directory}/data", "--exec-root", f"{directory}/exec"),
            *("--pidfile", f"{directory}/pid"),
        ]
        with log.open("wb") as output:
            engine = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True)
        try:
            env = {**os.environ, "DOCKER_HOST": socket}
            deadline = time.monotonic() + ENGINE_SECONDS
            while not succeeds("docker", "info", env=env) or not succeeds("docker", "ps", env=env):
                if engine.poll() is not None or time.monotonic() > deadline:
                    pytest.skip(
                        f"no Docker engine is running, and a private one fails: {log.read_text()[-300:].strip()}"
                    )
                time.sleep(0.2)
            yield env
        finally:
            engine.terminate()
            try:
                engine.wait(60)
            except subprocess.TimeoutExpired:
                engine.kill()
                engine.wait()
            # Only an engine that has run a container with the host network leaves this mounted.
            subprocess.run(("umount", f"{directory}/exec/netns/default"), capture_output=True, check=False)


@pytest.fixture(scope="module")
def engine() -> Iterator[dict[str, str]]:
    """The environment in which `docker` can reach an engine."""
    if shutil.which("docker") is None:
        pytest.skip("docker is not installed")
    if succeeds("docker", "ps"):
        yield dict(os.environ)
    else:
        with private_engine() as env:
            yield env


def root_file_system() -> Path:
    """Return a tar file with Debian, conda-forge's Python and the CA certificates of this machine.

    It is created once per machine.
    """

    def pack(directory: Path) -> None:
        root, prefix = directory / "root", directory / "root/opt/python"
        # Without this option, dpkg syncs every file of this temporary directory.
        run("mmdebstrap", "--variant=apt", "--dpkgopt=force-unsafe-io", "bookworm", str(root), DEBIAN, seconds=600.0)
        install_python(prefix, "--relocate-prefix=/opt/python")
        (root / "usr/local/bin/python3").symlink_to("/opt/python/bin/python3")
        if CERTIFICATES.exists():
            shutil.copyfile(CERTIFICATES, prefix / "ssl/cacert.pem")
        run("tar", "-C", str(root), "-cf", str(directory / "root.tar"), ".")
        run("rm", "-rf", "--one-file-system", str(root))

    return cached("bookworm-python", PYTHON, pack) / "root.tar"


def base_image(env: Mapping[str, str]) -> str:
    """Return an image with Python: the default one if it exists or nothing else is possible, and otherwise an imported
    Debian."""
    if "BASE_IMAGE" in os.environ:
        return os.environ["BASE_IMAGE"]
    if succeeds("docker", "image", "inspect", DEFAULT_BASE, env=env):
        return DEFAULT_BASE
    if os.geteuid() != 0 or shutil.which("mmdebstrap") is None:
        return DEFAULT_BASE
    run("docker", "import", str(root_file_system()), "raftkv-test-base", env=env)
    return "raftkv-test-base"


@contextlib.contextmanager
def built_image(engine: dict[str, str], *arguments: str) -> Iterator[dict[str, str]]:
    """Build the image with the given build arguments (`NAME=value`). Yield the environment for compose, which names
    the image and lets the kernel choose the ports."""
    image = f"raftkv-test:{uuid.uuid4().hex[:12]}"
    base = base_image(engine)
    flags = [f"--build-arg={argument}" for argument in (f"BASE_IMAGE={base}", *arguments)]
    run("docker", "build", "--network", "host", "-t", image, *flags, ".", env=engine, seconds=900.0)
    ports = {f"RAFTKV_PORT_{letter}": "0" for letter in "ABCDE"}
    try:
        yield {**engine, **ports, "RAFTKV_IMAGE": image, "BASE_IMAGE": base}
    finally:
        run("docker", "rmi", "--force", image, env=engine)


@pytest.fixture(scope="module")
def compiled(engine: dict[str, str]) -> Iterator[dict[str, str]]:
    """The environment for compose, with the compiled image. Building it takes minutes, so only soak tests use it."""
    with built_image(engine) as env:
        yield env


class Project:
    """A `docker compose` project."""

    def __init__(self, env: dict[str, str], *flags: str) -> None:
        self._env = env
        tool = ["docker", "compose"] if succeeds("docker", "compose", "version", env=env) else ["docker-compose"]
        if shutil.which(tool[0]) is None:
            pytest.skip("docker compose is not installed")
        self._name = f"raftkv-test-{uuid.uuid4().hex[:8]}"
        self._command = [*tool, "-p", self._name, *flags]

    def __call__(self, *arguments: str) -> str:
        return run(*self._command, *arguments, env=self._env)

    def replace_members(self, *services: str, **variables: str) -> None:
        """Delete the containers and the data of these services, and start the project with further variables."""
        self("down", "-t", "10")
        run("docker", "volume", "rm", *(f"{self._name}_{service}" for service in services), env=self._env)
        self._env = self._env | variables
        self("up", "-d", "--no-build")

    def _container(self, service: str) -> str:
        """Return the ID of a service's container. This asks Docker, because version 1 of Compose is slow to start."""
        labels = (f"project={self._name}", f"service={service}")
        filters = (f"--filter=label=com.docker.compose.{label}" for label in labels)
        return run("docker", "ps", "--all", "--quiet", *filters, env=self._env).strip()

    def execute(self, service: str, *command: str) -> str:
        """Run a command in a container, and return its output."""
        return run("docker", "exec", self._container(service), *command, env=self._env)

    def raftctl(self, service: str, *arguments: str) -> str:
        """Run raftctl in a container."""
        return self.execute(service, "raftctl", *LONG_TIMEOUTS, *arguments)

    def health(self, service: str) -> str:
        """Return the status of a container's health check."""
        container = self._container(service)
        return run("docker", "inspect", "--format", "{{.State.Health.Status}}", container, env=self._env).strip()

    def wait_healthy(self, *services: str) -> None:
        """Wait until these containers are healthy."""
        deadline = time.monotonic() + HEALTHY_SECONDS
        while waiting := next((service for service in services if self.health(service) != "healthy"), None):
            assert time.monotonic() < deadline, f"{waiting} is {self.health(waiting)}\n{self('logs', '--tail=20')}"
            time.sleep(1)

    def leader(self, *services: str) -> str:
        """Return the service whose member is the leader."""
        deadline = time.monotonic() + HEALTHY_SECONDS
        while time.monotonic() < deadline:
            for service in services:
                (answer,) = json.loads(self.raftctl(service, "endpoint", "status", "-w", "json"))
                if answer["Status"]["header"]["member_id"] == answer["Status"]["leader"]:
                    return service
        raise AssertionError("no leader")


@contextlib.contextmanager
def project(env: dict[str, str], *flags: str) -> Iterator[Project]:
    """Start a project, and remove its containers, networks and volumes at the end."""
    compose = Project(env, *flags)
    try:
        compose("up", "-d", "--no-build")
        yield compose
    finally:
        compose("down", "-v", "-t", "10")
