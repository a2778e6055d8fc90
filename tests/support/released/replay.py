"""Applies a log to its store. `python -m tests.support.released.replay DATA_DIR` prints the result as JSON."""

import json
import sys
from contextlib import closing
from typing import Any

from raftkv.load.tasks import finish
from raftkv.pb import log_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import open_log, open_store
from raftkv.system.disk import OsDisk


def replay(path: str) -> dict[str, Any]:
    """Apply the whole log of a sole member in memory, and return these items:

    - `stored`, `index`: the last entry in the store, and in the log
    - `forces`: the entries of forced starts that only the log has
    - `hash`: the hash of the state at the end of the log
    """
    data_dir = DataDir(path)
    wal, contents = open_log(OsDisk(), data_dir)
    wal.close()
    store = open_store(OsDisk(), data_dir, contents)
    with closing(store.backend):
        state = ReplicatedState(store, Membership(store))
        stored, forces = state.index, []
        for term, index, kind, data in contents.entries:
            if index > stored:
                finish(state.apply(Entry(term, index, EntryKind(kind), data)))
                change = kind == EntryKind.CONF_CHANGE and log_pb2.ConfChange.FromString(data).WhichOneof("change")
                if change in ("force", "sole"):
                    forces.append(index)
        while store.compaction_step():
            pass
        hashed = hash_state(store.view(), state.index)
    return {"stored": stored, "index": state.index, "forces": forces, "hash": [hashed.version, hashed.digest.hex()]}


if __name__ == "__main__":
    print(json.dumps(replay(sys.argv[1])))
