"""What importing `raftkv.client` does, and the names that it provides."""

import configparser
import dataclasses
import json
import pkgutil
import subprocess
import sys
import typing

import pytest

from raftkv import client
from tests.support.paths import ROOT

OBSERVE = """
import atexit, gc, json, os, signal, sys, threading

hooks = []

def record(module, name):
    original = getattr(module, name)
    def recording(*arguments, **options):
        # Modules of the standard library, such as logging and random, register their own hooks for any program.
        if (caller := sys._getframe(1).f_globals["__name__"]).partition(".")[0] not in sys.stdlib_module_names:
            hooks.append(f"{name} in {caller}")
        return original(*arguments, **options)
    setattr(module, name, recording)

def state():
    threads = len(os.listdir("/proc/self/task")) if os.path.isdir("/proc/self/task") else threading.active_count()
    handlers = [signal.getsignal(number) for number in sorted(signal.valid_signals())]
    others = sys.excepthook, sys.unraisablehook, threading.excepthook, sys.get_asyncgen_hooks(), gc.callbacks
    return [threads, repr(handlers), repr(others), dict(os.environ)]

record(os, "register_at_fork")
record(atexit, "register")
before = state()
from raftkv.client import *
imported = [list(hooks), state() == before]
Client("127.0.0.1:1")
print(json.dumps([imported, hooks]))
"""


def run(program: str) -> str:
    return subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.mark.slow
def test_importing_installs_no_hook_and_starts_no_thread() -> None:
    imported, with_a_client = json.loads(run(OBSERVE))
    assert imported == [[], True]
    assert with_a_client == ["register_at_fork in raftkv.system.processes"]


@pytest.mark.slow
def test_the_blocking_client_does_not_import_the_other_one_or_the_server() -> None:
    loaded = run("import sys; from raftkv.client import Client, Put, codecs; print(*sys.modules)").split()
    assert {name.split(".")[1] for name in loaded if name.startswith("raftkv.")} == {
        *("client", "errors", "pb", "protocol", "system")
    }
    assert "raftkv.client._async" not in loaded


READ_ALL_NAMES = """
import inspect, sys
sys.modules["psutil"] = None if sys.platform == "linux" else __import__("psutil")
import raftkv.client, raftkv.embed, raftkv.testing
for name, module in list(sys.modules.items()):
    if name.startswith("raftkv"):
        inspect.getmembers(module)
print(*sys.modules)
"""


@pytest.mark.slow
def test_a_tool_that_reads_all_names_needs_no_other_library_and_loads_no_server() -> None:
    """freezegun does that, with the clocks frozen. It resolves each lazy import."""
    assert "raftkv.replica" not in run(READ_ALL_NAMES).split()


def test_each_exported_name_exists_and_no_other() -> None:
    assert all(hasattr(client, name) and name in dir(client) for name in client.__all__)
    with pytest.raises(AttributeError, match="Clint"):
        _ = client.Clint


@pytest.mark.slow
def test_the_internal_interface_imports_only_the_module_of_a_name() -> None:
    loaded = run("import sys; from raftkv.client.internal import lock_owner; print(*sys.modules)").split()
    assert {name for name in loaded if name.startswith("raftkv.client.")} == {
        *("raftkv.client.internal", "raftkv.client._core", "raftkv.client._core.owners")
    }


def test_the_import_rules_protect_each_private_module() -> None:
    rules = configparser.ConfigParser()
    rules.read(ROOT / ".importlinter")
    private = [f"raftkv.client.{one.name}" for one in pkgutil.iter_modules(client.__path__) if one.name[0] == "_"]
    assert rules["importlinter:contract:client-private"]["protected_modules"].split() == private


def test_each_generic_dataclass_can_be_created_with_a_type_argument() -> None:
    kinds = [getattr(client, name) for name in client.__all__]
    generic = [kind for kind in kinds if dataclasses.is_dataclass(kind) and issubclass(kind, typing.Generic)]
    assert client.Codec in generic
    for kind in generic:
        assert isinstance(kind[int](**{field.name: None for field in dataclasses.fields(kind)}), kind)
