"""Programs and Python packages for other systems, which tests run under qemu or in containers. Each is fetched once.

Example:
    root = debian_root("bookworm", "arm64", "libstdc++6")
    site = site_packages("aarch64-manylinux_2_36")
"""

import fcntl
import getpass
import hashlib
import os
import shutil
import sys
import sysconfig
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.installation import UV, run

PYTHON = sysconfig.get_python_version()
_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")


def cached(name: str, inputs: str, fill: Callable[[Path], None]) -> Path:
    """Return the cache's directory for `name` and `inputs`. If it is missing, call `fill` with an empty directory.

    That directory is renamed when `fill` returns, so its files must not depend on its path.
    """
    target = CACHE / f"{name}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        # Unlike flock, this lock is not shared with children that are forked meanwhile.
        fcntl.lockf(lock, fcntl.LOCK_EX)
        if not target.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                (partial := Path(scratch, name)).mkdir()
                fill(partial)
                partial.rename(target)
    return target


def debian_root(suite: str, architecture: str, *packages: str) -> Path:
    """Return a directory with the files of Debian packages and their dependencies. Their scripts have not run.

    This needs no root, and leaves the machine's packages alone. Without Debian's apt, the test is skipped.
    """

    def unpack(root: Path) -> None:
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            state = Path(scratch)
            (state / "sources.list").write_text(f"deb [signed-by={_KEYRING}] {_mirror()} {suite} main\n")
            (state / "status").touch()
            for name in ("lists", "archives"):
                (state / name / "partial").mkdir(parents=True)
            options = {
                "Dir::Etc::SourceList": state / "sources.list",
                "Dir::Etc::SourceParts": "-",
                "Dir::State": state,
                "Dir::State::Status": state / "status",
                "Dir::Cache": state,
                "Dir::Cache::pkgcache": "packages.bin",
                "APT::Architecture": architecture,
                "APT::Architectures": architecture,
                "APT::Sandbox::User": getpass.getuser(),
                "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled": "false",
                "Acquire::Languages": "none",
                "Acquire::Retries": 3,
            }
            # The hooks would refresh or clean the machine's own caches.
            (state / "apt.conf").write_text("#clear APT::Update;\n")
            apt = ["apt-get", "-qq", "-c", "apt.conf", *(f"-o{name}={value}" for name, value in options.items())]
            run(*apt, "update", "--error-on=any", cwd=state)
            run(*apt, "install", "--download-only", "--no-install-recommends", *packages, cwd=state)
            for package in sorted(state.glob("archives/*.deb")):
                run("dpkg", "--extract", package, root, cwd=state)

    return cached(f"debian-{suite}-{architecture}", " ".join(packages), unpack)


def site_packages(platform: str) -> Path:
    """Return a directory with the packages of requirements/run.lock, which does not include raftkv.

    `platform` is uv's name, such as aarch64-manylinux_2_36.
    """
    lock = ROOT / "requirements" / "run.lock"

    def install(site: Path) -> None:
        target = (f"--target={site}", f"--python-platform={platform}", "--compile-bytecode")
        wheels = ("--only-binary=:all:", "--require-hashes", f"--requirements={lock}")
        run(*UV, "pip", "install", f"--python={sys.executable}", *target, *wheels, cwd=site)

    return cached(f"site-{platform}", PYTHON + lock.read_text(), install)


def micromamba() -> str:
    """Return the path of micromamba, from the places where `.ci/install` looks. Skip the test without it."""
    places = os.pathsep.join([*os.get_exec_path(), "/usr/local/bin", f"{Path.home()}/.local/bin", f"{Path.home()}/bin"])
    return shutil.which(os.environ.get("MAMBA_EXE", "micromamba"), path=places) or pytest.skip("needs micromamba")


def install_python(prefix: Path, *options: str, **variables: str) -> None:
    """Install conda-forge's build of this Python in the new directory `prefix`. `options` are micromamba's."""
    create = ("create", "--yes", "--always-copy", "--override-channels", "--channel=conda-forge")
    run(micromamba(), *create, f"--prefix={prefix}", *options, f"python={PYTHON}", cwd=ROOT, **variables)


def _mirror() -> str:
    """Return the URL of the machine's Debian mirror, or Debian's default on another distribution."""
    if not (shutil.which("apt-get") and _KEYRING.exists()):
        pytest.skip("needs apt and the package debian-archive-keyring")
    sources = run("apt-get", "indextargets", "--no-release-info", "--format=$(REPO_URI) $(RELEASE)", cwd=CACHE)
    for line in sources.splitlines():
        url, _, suite = line.partition(" ")
        if suite in ("bookworm", "trixie", "stable") and "debian" in url:
            return url
    return "http://deb.debian.org/debian"
