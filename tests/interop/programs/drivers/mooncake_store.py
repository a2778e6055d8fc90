"""A client of Mooncake Store that contributes memory. It finds its master and its peers in etcd."""

from mooncake.store import MooncakeDistributedStore

_SIZE = 16 << 20
_store = MooncakeDistributedStore()


def setup(host: str, endpoints: str) -> int:
    """Connect to the active master, and return Mooncake's status."""
    url = f"etcd://{endpoints}"
    return int(_store.setup(host, url, _SIZE, _SIZE, "tcp", "", url))


def put(key: str, value: str) -> int:
    """Store an object, and return Mooncake's status."""
    return int(_store.put(key, value.encode()))


def get(key: str) -> str:
    """Return an object, or an empty string after any failure."""
    return bytes(_store.get(key)).decode()
