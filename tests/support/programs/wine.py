"""Python for Windows under Wine, with this checkout and pytest.

Wine comes from Debian 13, and runs in a chroot with that release's libraries. Its mounts and processes are in private
namespaces, so they end with the command.
"""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.programs.foreign import cached, debian_root, site_packages
from tests.support.programs.installation import UV, run

_PYTHON, _PLATFORM = "3.13", "x86_64-pc-windows-msvc"
_BOUND_SECONDS = 1200
_UNSHARE = ("unshare", "--mount", "--propagation=private", "--pid", "--kill-child")
_ENTER = """
mount --bind "$1" usr; mount --bind "$2" python; mount --bind "$3" site; mount --bind "$4" tools; shift 4
for name in null zero urandom; do touch dev/$name; mount --bind /dev/$name dev/$name; done
mount -t proc proc proc
chroot . /usr/lib/wine/wine64 /python/python.exe "$@"
"""
_ENVIRONMENT = {
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/home",
    "LC_ALL": "C.UTF-8",
    "FONTCONFIG_FILE": "/etc/fonts.conf",
    "XDG_RUNTIME_DIR": "/tmp",
    "WINEDEBUG": "-all",
    # Wine would otherwise ask its mount manager, another process, for the volume in every `stat`.
    "WINEDLLOVERRIDES": "mountmgr.sys,mscoree,mshtml,winemenubuilder.exe=",
    "WINEPATH": r"Z:\python;Z:\python\Library\bin",
    "PYTHONPATH": r"Z:\checkout;Z:\checkout\cli;Z:\site;Z:\tools",
    "PYTEST_PLUGINS": "raftkv.pytest_plugin",
    # Unlike conda-forge's Python, that of python.org has no time zones.
    "PYTHONTZPATH": "",
}


def python(root: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run Python with the directory `root` as drive Z:, and return its status and all of its output in `stdout`.

    Z:/checkout gets a copy of the sources and of tests/packaging. Z:/home gets a copy of Wine's libraries.
    """
    if sys.platform != "linux" or platform.machine() != "x86_64":
        pytest.skip("Wine needs Linux on x86-64")
    if os.geteuid():
        pytest.skip("namespaces need root")
    lock = ROOT / "requirements/dev.lock"
    mounted = (
        _wine() / "usr",
        cached("python-windows", _PYTHON, _install_python) / "python",
        site_packages(_PLATFORM, _PYTHON),
        cached("pytest-windows", _PYTHON + lock.read_text(), lambda site: _install_pytest(site, lock)),
    )
    for name in ("usr", "python", "site", "tools", "dev", "proc", "etc", "home", "tmp"):
        (root / name).mkdir(exist_ok=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).unlink(missing_ok=True)
        (root / name).symlink_to(f"usr/{name}")
    for name in ("passwd", "hosts"):
        shutil.copy(f"/etc/{name}", root / "etc")
    # Without this file, every process would print a complaint.
    (root / "etc/fonts.conf").write_text("<fontconfig/>")
    ignored = shutil.ignore_patterns("__pycache__", "*.so")
    for name in ("raftkv", "cli", "tests/packaging"):
        shutil.copytree(ROOT / name, root / "checkout" / name, ignore=ignored, dirs_exist_ok=True)
    return subprocess.run(
        [*_UNSHARE, "sh", "-ec", _ENTER, "sh", *map(str, mounted), *arguments],
        cwd=root,
        env=_ENVIRONMENT,
        input="",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        timeout=_BOUND_SECONDS,
        check=False,
    )


def _wine() -> Path:
    root = debian_root("trixie", "amd64", "wine64", "wine", "dash", "coreutils")
    # The installation script of libwine marks MinGW's zlib as one of Wine's own libraries.
    library = bytearray((root / "usr/x86_64-w64-mingw32/lib/zlib1.dll").read_bytes())
    library[64:96] = b"Wine builtin DLL".ljust(32, b"\0")
    target = root / "usr/lib/x86_64-linux-gnu/wine/x86_64-windows/zlib1.dll"
    if not target.exists() or target.read_bytes() != library:
        target.write_bytes(library)
    return root


def _install_python(directory: Path) -> None:
    places = os.pathsep.join([*os.get_exec_path(), "/usr/local/bin", f"{Path.home()}/.local/bin", f"{Path.home()}/bin"])
    if not (micromamba := shutil.which(os.environ.get("MAMBA_EXE", "micromamba"), path=places)):
        pytest.skip("needs micromamba")
    source = ("--platform=win-64", "--override-channels", "--channel=conda-forge")
    run(micromamba, "create", "--yes", f"--prefix={directory}/python", *source, f"python={_PYTHON}", cwd=directory)


def _install_pytest(site: Path, lock: Path) -> None:
    target = (f"--target={site}", f"--python-platform={_PLATFORM}", f"--python-version={_PYTHON}")
    run(*UV, "pip", "install", f"--python={sys.executable}", *target, f"--constraints={lock}", "pytest", cwd=site)
