"""Finds Debian's uWSGI."""

import shutil
import sys

import pytest


def uwsgi() -> str:
    """Return the program for this version of Python, or skip the test."""
    if not (program := shutil.which(f"uwsgi_python3{sys.version_info.minor}")):
        pytest.skip("uWSGI is built for another Python" if shutil.which("uwsgi_python3") else "needs uWSGI")
    return program
