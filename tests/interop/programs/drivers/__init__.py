"""Code that runs in the environment of a program. It can import only that program and the standard library.
Its syntax must suit `harness.OLDER_PYTHON`.

`python -m tests.interop.programs.drivers MODULE HOST PORT` serves the functions of a module here over XML-RPC.
"""
