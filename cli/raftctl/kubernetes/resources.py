"""The stored values of a resource, which show how the API server encrypts it."""

from collections.abc import Callable, Iterator

from raftctl.kubernetes.encryption import Keyring, label
from raftctl.kubernetes.objects import outline
from raftctl.kubernetes.places import locate
from raftkv.client import Client
from raftkv.client.internal import Pages
from raftkv.client.rpcs import RANGE
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.protocol.prefix import prefix_end

_PROBED_KEYS = 8
"""Number of values that show whether a folder holds objects."""


def scan(client: Client, prefix: bytes, *, keys_only: bool = False) -> Iterator[KeyValue]:
    """Yield the keys with a prefix. Each page is read at the current revision, so the caller may pause for long."""
    pages = Pages(RangeRequest(key=prefix or b"\0", range_end=prefix_end(prefix), keys_only=keys_only))
    while True:
        page = client.call(RANGE, pages.request)
        yield from page.kvs
        # `take` would mistake keys that were deleted meanwhile for a truncated range.
        if not page.more or not pages.take(page):
            return
        pages.request.revision = 0


class Resource:
    """How the stored values of one resource are encrypted. A question reads only as many as it takes to answer it."""

    def __init__(self, client: Client, folder: bytes, keyring: Keyring) -> None:
        self._folder, self._keyring = folder, keyring
        self._unread, self._read_keys = scan(client, folder), 0
        self._samples: dict[tuple[str, bool], list[KeyValue]] = {}
        """Up to two objects for each `label`, and for whether the keyring can decrypt them."""

    def holds_objects(self) -> bool:
        """Return whether one of the first values is an object."""
        while not self._samples and self._read_keys < _PROBED_KEYS and self._read():
            pass
        return bool(self._samples)

    def has(self, wanted: Callable[[KeyValue], bool]) -> bool:
        """Return whether an object is `wanted`, which may depend on its encryption, and may exclude one key."""
        is_new = True
        while not (is_new and any(wanted(kv) for samples in self._samples.values() for kv in samples)):
            count = sum(map(len, self._samples.values()))
            if not self._read():
                return False
            is_new = sum(map(len, self._samples.values())) > count
        return True

    def labels(self, *, except_for: bytes = b"") -> list[str]:
        """Return the `label` of each encryption key that the values use, except for the value of one key."""
        self.has(lambda _: False)
        used = {label(kv.value) for samples in self._samples.values() for kv in samples if kv.key != except_for}
        return sorted(used - {""})

    def _read(self) -> bool:
        if (kv := next(self._unread, None)) is None:
            return False
        self._read_keys += 1
        shown = None if label(kv.value) else outline(kv.value)
        if label(kv.value) or (shown is not None and locate(kv.key, shown).folder == self._folder):
            kind = label(kv.value), not label(self._keyring.decrypt(kv.key, kv.value))
            if len(samples := self._samples.setdefault(kind, [])) < 2:
                samples.append(KeyValue(key=kv.key, value=kv.value))
        return True
