"""The command line and the environment with which tests run `raftkv`."""

import os
import sys

from tests.support.paths import PYTHONPATH

BOUND_SECONDS = 120
COMMAND = [sys.executable, "-m", "raftkv"]


def environment() -> dict[str, str]:
    settings = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}
    return settings | {"PYTHONPATH": PYTHONPATH}
