"""The equivalent of `python -c` for a zygote, which runs only modules."""

import sys

if __name__ == "__main__":
    exec(sys.argv.pop(1), {"__name__": "__main__"})
