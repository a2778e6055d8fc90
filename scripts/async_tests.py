"""Check that tests leave the event loop to tests/support/event_loops.py. `make lint` runs this."""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RUNNERS = ("asyncio.run", "uvloop.run")
REMEDY = "write the test as `async def`; only a test that must outlive its loop uses asyncio.Runner"


def wrappers(source: str) -> Iterator[int]:
    """Yield each line in which a function starts a loop for a coroutine that it defines or receives."""
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef):
            nodes = list(ast.walk(function))
            own = {node.name for node in nodes if isinstance(node, ast.AsyncFunctionDef)}
            own |= {parameter.arg for parameter in function.args.args}
            for node in nodes:
                if isinstance(node, ast.Call) and ast.unparse(node.func) in RUNNERS:
                    called = [call.func for call in ast.walk(node) if isinstance(call, ast.Call)]
                    if own.intersection(map(ast.unparse, called + node.args)):
                        yield node.lineno


def main() -> int:
    """Print the problems, and return 1 if there are any."""
    status = 0
    for path in sorted(ROOT.glob("tests/**/*.py")):
        source = path.read_text(encoding="utf-8")
        # Programs that tests start have no pytest to run their loop.
        if "programs" not in path.parts and any(runner in source for runner in RUNNERS):
            for line in wrappers(source):
                print(f"{path.relative_to(ROOT)}:{line}: {REMEDY}", file=sys.stderr)
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
