"""raftkv: a key-value store in Python that speaks the etcd v3 API and is replicated with Raft.

`main` is the `raftkv` command, `serve` runs its member, `errors` has etcd's errors, and `pytest_plugin` the fixtures
for applications. The packages follow in layer order: each imports only packages that are listed before it.

- `system`: the interface to the operating system, and facilities that a whole process shares.
- `pb`: the generated protobuf messages.
- `protocol`: encodings and constants that the server and its clients share.
- `raft`: consensus without I/O.
- `load`: the memory budget, queues and evictions under overload.
- `transport`: HTTP, gRPC, and the messages between members.
- `store`: the write-ahead log, the keyspace with its history, leases, users and watchers.
- `replica`: one member's replicated state machine, which connects Raft, the log and the stores.
- `backup`: snapshot files in etcd's format, and continuous backup.
- `client`: the Python client, for threads and for asyncio.
- `server`: the member around a replica: settings, data directory, etcd API and lifecycle.
- `supervision`: members as child processes, which are restarted when they end.
- `embed`: a member that an application carries with it.
- `testing`: real clusters with injected faults, for tests.
- `admin`: the doctor, top, the console, browsing and salvage.
- `lab`: a real cluster that one can watch and break in a browser.
- `simulation`: whole clusters under virtual time, with faults and checks.
"""

import os
import sys

__version__ = "1.0.0rc3"
ETCD_API_VERSION = "3.7.0"
"""Version of the etcd API that raftkv implements, as reported in `Status.version`."""

if os.environ.get("RAFTKV_PURE") == "1":
    from importlib.machinery import FileFinder, SourceFileLoader

    # A compiled installation also contains the sources, but Python's own finders prefer extension modules.
    for _directory, _, _ in os.walk(__path__[0]):
        sys.path_importer_cache[_directory] = FileFinder(_directory, (SourceFileLoader, [".py"]))
