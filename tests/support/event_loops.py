"""The hooks that run each `async def` test on a new event loop. `tests/conftest.py` installs them.

The markers `loop` and `deadline` choose the kind of loop and a time limit. A fixture that needs the running loop
returns an asynchronous context manager: the test runs inside it, and receives its value.
"""

import asyncio
import inspect
from collections.abc import Callable, Generator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import wraps
from typing import Any

import pytest
import uvloop

from tests.support.virtual import VirtualLoop

LOOPS: dict[str, Callable[[], asyncio.AbstractEventLoop] | None] = {
    "asyncio": None,
    "uvloop": uvloop.new_event_loop,
    "virtual": VirtualLoop,
}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Repeat a test for each loop that its marker names."""
    names = _loop_names(metafunc.definition)
    if len(names) > 1 and inspect.iscoroutinefunction(getattr(*_place_of_body(metafunc.definition))):
        metafunc.fixturenames.append("loop_name")
        metafunc.parametrize("loop_name", names)


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Replace an asynchronous test with a function that runs it."""
    owner, attribute = _place_of_body(pyfuncitem)
    test = getattr(owner, attribute)
    if not inspect.iscoroutinefunction(test):
        return (yield)
    parameters = pyfuncitem.callspec.params if hasattr(pyfuncitem, "callspec") else {}
    name = str(parameters.get("loop_name", _loop_names(pyfuncitem)[0]))
    deadline = pyfuncitem.get_closest_marker("deadline")

    @wraps(test)
    def run(**arguments: object) -> object:
        with asyncio.Runner(loop_factory=LOOPS[name]) as runner:
            return runner.run(_call(test, arguments, deadline.args[0] if deadline else None))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, attribute, run)
        return (yield)


async def _call(test: Callable[..., Any], arguments: dict[str, object], seconds: float | None) -> object:
    async with asyncio.timeout(seconds), AsyncExitStack() as stack:
        for name, value in arguments.items():
            if isinstance(value, AbstractAsyncContextManager):
                arguments[name] = await stack.enter_async_context(value)
        return await test(**arguments)


def _loop_names(item: pytest.Function) -> tuple[str, ...]:
    marker = item.get_closest_marker("loop")
    return marker.args if marker else ("asyncio",)


def _place_of_body(item: pytest.Function) -> tuple[object, str]:
    """Return the object and the attribute that hold the test. Hypothesis calls its own once for each example."""
    return (item.obj.hypothesis, "inner_test") if hasattr(item.obj, "hypothesis") else (item, "obj")
