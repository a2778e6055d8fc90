"""raftkv installs from a git URL without a C compiler, and works with only the dependencies that it declares.

Guarantees: installs.
"""

import urllib.request
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.programs.installation import install, run
from tests.support.programs.processes import CALL_SECONDS

IMPORT_EVERYTHING = """
import importlib, pkgutil, raftctl, raftkv
for package in (raftctl, raftkv):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not module.name.endswith(("__main__", "pytest_plugin")):
            importlib.import_module(module.name)
"""
BUILT_FROM = ("raftkv", "cli", "scripts", "pyproject.toml", "setup.py", "README.md", "LICENSE")


def commit_sources(repository: Path) -> str:
    """Commit the sources that git does not ignore to a new repository, and return its URL."""
    git = ("git", f"--git-dir={repository}", "-c", "user.name=test", "-c", "user.email=test@localhost")
    run(*git, "init", "--bare", cwd=repository.parent)
    run(*git, "--work-tree=.", "add", *BUILT_FROM, cwd=ROOT)
    run(*git, "--work-tree=.", "commit", "--no-gpg-sign", "--no-verify", "--message=Add the sources", cwd=ROOT)
    return f"git+{repository.as_uri()}"


def test_a_git_url_installs_and_serves(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CC", "no-cc")
    installation = install(tmp_path / "venv", commit_sources(tmp_path / "raftkv.git"))
    installation.run("python", "-W", "error", "-c", IMPORT_EVERYTHING)
    with installation.member(tmp_path) as running:
        (member,) = running.members
        assert installation.raftctl(member.endpoint, "put", "hello", "world") == "OK\n"
        python, here = ("python", "-I", "-W", "error"), Path(__file__).parent
        assert installation.run(*python, here / "use_client.py", member.endpoint) == "OK\n"
        # Valid types can still fail when they run.
        assert installation.run(*python, here / "typed_client.py", ETCD_ENDPOINTS=member.endpoint) == "OK\n"
        with urllib.request.urlopen(f"{member.client_url}/metrics", timeout=CALL_SECONDS) as metrics:
            assert b"\nprocess_cpu_seconds_total " in metrics.read()
        running.stop()
        assert member.wait() == 0, member.log()
        assert "(plain Python)" in member.log()
        assert "Warning" not in member.log()
        assert "Traceback" not in member.log()
