"""Where the processes that tests start find their modules."""

import os
from pathlib import Path

import raftkv

ROOT = Path(__file__).resolve().parents[2]
"""The top of the repository."""
PYTHONPATH = os.pathsep.join(map(str, (Path(raftkv.__file__).parents[1], ROOT)))
"""The form of raftkv under test, which may be the compiled one, and then the repository."""
