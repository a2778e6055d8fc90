"""Filling a backend with the history of another store."""

from raftkv.pb import kv_pb2
from raftkv.store.engine import Backend
from raftkv.store.mvcc import encoding as enc
from raftkv.store.mvcc.index import KeyIndex


class Importer:
    """Appends versions and deletions, which must come in order of revision."""

    def __init__(self, backend: Backend, index: KeyIndex | None = None) -> None:
        """Append to `backend`, which must be empty unless `index`, the key index of its `Keyspace`, is given."""
        self._history = backend.history
        self.index = KeyIndex([]) if index is None else index
        """The key index of the backend. A `Keyspace` that is given it need not build its own."""

    def version(self, main: int, sub: int, kv: kv_pb2.KeyValue) -> None:
        """Store a version of a key."""
        key, previous = self.index.set(kv.key, self._history.end)
        create_revision, version, lease = kv.create_revision, kv.version, kv.lease
        self._history.append(
            key,
            enc.encode_kv(key, create_revision, kv.mod_revision, version, kv.value, lease),
            revision=main,
            sub=sub,
            create_revision=create_revision,
            version=version,
            lease=lease,
            previous=previous,
        )

    def deletion(self, main: int, sub: int, key: bytes) -> None:
        """Store the deletion of a key."""
        key, previous = self.index.set(key, -self._history.end)
        self._history.append_deletions([key], [previous], revision=main, first_sub=sub)
