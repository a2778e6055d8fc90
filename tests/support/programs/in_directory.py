"""Changes to the directory in the first argument, and runs the others as `python -m` would."""

import os
import runpy
import sys

if __name__ == "__main__":
    _, directory, *sys.argv = sys.argv
    os.chdir(directory)
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
