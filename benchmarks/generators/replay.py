"""Exports a revision of an archive, and prints the figures as JSON. Arguments: URL, revision, file.

It runs as a script in the environment of a contender, so that it measures that form of raftkv.
"""

import json
import sys
import time

from raftkv.backup.archive import Target, export
from raftkv.backup.archive.block_codec import BlockDecoder
from raftkv.backup.archive.urls import open_bucket

if __name__ == "__main__":
    url, revision, path = sys.argv[1:]
    begin = time.monotonic()
    done = export(open_bucket(url), BlockDecoder(), Target(revision=int(revision)), path, progress=lambda *_: None)
    figures = {"revision": done.point.revision, "keys": done.keys, "revisions": done.revisions}
    print(json.dumps({**figures, "replay_seconds": done.replay_seconds, "seconds": time.monotonic() - begin}))
