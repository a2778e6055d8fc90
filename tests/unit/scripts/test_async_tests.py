"""`make lint` fails for every kind of wrapper around an asynchronous test."""

import pytest

from scripts.async_tests import wrappers


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("def test():\n async def main(): ...\n asyncio.run(main())", [3]),
        ("def run(test):\n uvloop.run(asyncio.wait_for(test(), 60))", [2]),
        ("def run(coroutine):\n asyncio.run(coroutine)", [2]),
        ("def decorate(test):\n return lambda: asyncio.run(test())", [2]),
        ("def test(cluster):\n asyncio.run(fill(cluster))", []),
    ],
)
def test_wrappers_are_found(source: str, lines: list[int]) -> None:
    assert list(wrappers(source)) == lines
