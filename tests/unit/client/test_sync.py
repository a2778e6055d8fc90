"""The blocking client has the names and the signatures of the asynchronous one, also in the hand-written modules."""

import importlib
import inspect
import pkgutil
from typing import Any

import pytest

from raftkv import client
from raftkv.client import _async

MODULES = [one.name.partition("_async.")[2] for one in pkgutil.walk_packages(_async.__path__, f"{_async.__name__}.")]
ONLY_ASYNC = {"Opening", "opens"}
"""What allows `async with client.method()`, which needs no help without asyncio."""
SPECIAL = {f"__a{name}__": f"__{name}__" for name in ("enter", "exit", "iter", "next")}


def parameters(function: Any) -> list[tuple[object, ...]]:
    return [(one.name, one.kind, str(one.default)) for one in inspect.signature(function).parameters.values()]


def members(kind: type) -> dict[str, object]:
    names = [name for name in dir(kind) if not name.startswith("_") or name in (*SPECIAL, *SPECIAL.values())]
    return {
        SPECIAL.get(name, name): parameters(member) if inspect.isroutine(member) and callable(member) else None
        for name, member in ((name, getattr(kind, name)) for name in names)
    }


def classes(side: str, name: str) -> dict[str, object]:
    module = importlib.import_module(f"raftkv.client.{side}.{name}")
    return {
        name.removeprefix("Async"): members(kind)
        for name, kind in inspect.getmembers(module, inspect.isclass)
        if kind.__module__ == module.__name__ and not name.startswith("_") and name not in ONLY_ASYNC
    }


@pytest.mark.parametrize("module", MODULES)
def test_both_clients_have_the_same_classes_methods_and_parameters(module: str) -> None:
    assert classes("_sync", module) == classes("_async", module)


def test_the_constructors_have_the_same_parameters() -> None:
    assert parameters(client.Client) == parameters(client.AsyncClient)


def test_each_class_is_exported_for_both_clients() -> None:
    def exported(side: str) -> set[str]:
        return {name for name in client.__all__ if f".{side}." in getattr(getattr(client, name), "__module__", "")}

    assert {f"Async{name}" for name in exported("_sync")} == exported("_async") >= {"AsyncClient"}
