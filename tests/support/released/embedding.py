"""An application with an embedded member: `python -m tests.support.released.embedding DATA_DIR`. SIGTERM ends it."""

import signal
import sys

from raftkv.embed import EmbeddedMember

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with EmbeddedMember("app", sys.argv[1], grace=0):
        signal.pause()
