"""Without /proc, a long path leads through a link that no other user can replace."""

import os
import tempfile
from pathlib import Path

import pytest

from raftkv.system import processes
from raftkv.system.short_paths import ShortPath


@pytest.fixture
def root(monkeypatch):
    """A private directory in /tmp, for a user without a home on a system without /proc."""
    isdir = os.path.isdir
    monkeypatch.setattr(os.path, "isdir", lambda path: path != "/proc/self/fd" and isdir(path))
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        monkeypatch.setenv("HOME", f"{name}/home")
        # Root could otherwise fall back on /.
        monkeypatch.setattr("raftkv.system.short_paths._fits", lambda path: name in str(path) and len(str(path)) < 104)
        yield Path(name).resolve()


def link_for(root, letter="a"):
    (root / (letter * 120)).mkdir(exist_ok=True)
    with ShortPath(str(root / (letter * 120) / "s")) as short:
        return Path(short).parent


def test_a_new_link_removes_only_those_whose_directory_is_gone(root):
    kept, gone = link_for(root, "a"), link_for(root, "b")
    gone.readlink().rmdir()
    assert {kept, link_for(root, "c")} == set(kept.parent.iterdir())


def test_a_home_that_others_could_recreate_is_not_used(root):
    (root / "home").mkdir(0o700)
    assert link_for(root).parents[1] == root


@pytest.mark.parametrize("mode", [0o1777, 0o770])
@pytest.mark.parametrize("level", [0, 1])
def test_a_place_that_others_can_write_is_refused(root, level, mode):
    link_for(root).parents[level].chmod(mode)
    with pytest.raises(OSError, match="no safe place"):
        link_for(root)


def test_the_links_of_another_user_are_refused(root, monkeypatch):
    links = link_for(root).parent
    if os.geteuid() == 0:
        os.chown(links, 1, 1)
    else:
        monkeypatch.setattr(processes, "user_id", lambda: os.geteuid() + 1)
    with pytest.raises(OSError, match="no safe place"):
        link_for(root)


def test_a_link_to_another_directory_is_refused(root):
    link_for(root, "b").replace(link_for(root, "a"))
    with pytest.raises(OSError, match="no safe place"):
        link_for(root, "a")
