"""Runs the code in the first argument, like `python -c`, for which a zygote has no equivalent."""

import sys

if __name__ == "__main__":
    exec(sys.argv[1], {})
