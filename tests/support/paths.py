"""Where the processes that tests start find their modules."""

import os
from pathlib import Path

import raftkv

PYTHONPATH = os.pathsep.join(map(str, (Path(raftkv.__file__).parents[1], Path(__file__).parents[2])))
"""The form of raftkv under test, which may be the compiled one, and then the repository."""
