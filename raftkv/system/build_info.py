"""The version of raftkv, and whether this copy is compiled (scripts/compile.py)."""

from raftkv import __version__
from raftkv.system import histogram

COMPILED = not str(histogram.__file__).endswith(".py")
VERSION = f"{__version__} ({'compiled' if COMPILED else 'plain Python'})"
