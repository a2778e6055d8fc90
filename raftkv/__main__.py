"""The entry point of `raftkv` and `python -m raftkv`."""

import sys

from raftkv.system.garbage import exempt_from_collection

with exempt_from_collection():
    from raftkv.main import main

if __name__ == "__main__":
    sys.exit(main())
