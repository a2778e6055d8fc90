"""raftkv: a key-value store in Python that speaks the etcd v3 API and is replicated with Raft."""

import os
import sys

__version__ = "1.0.0rc1"
ETCD_API_VERSION = "3.7.0"
"""Version of the etcd API that raftkv implements, as reported in `Status.version`."""

if os.environ.get("RAFTKV_PURE") == "1":
    from importlib.machinery import FileFinder, SourceFileLoader

    # A compiled installation also contains the sources, but Python's own finders prefer extension modules.
    for _directory, _, _ in os.walk(__path__[0]):
        sys.path_importer_cache[_directory] = FileFinder(_directory, (SourceFileLoader, [".py"]))
