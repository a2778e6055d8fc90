"""A client of the vineyardd at $VINEYARD_IPC_SOCKET. Its objects are integers, which are stored in their metadata."""

import vineyard


def put(name: str, value: int) -> None:
    """Store an object, and make it visible to all instances under a name."""
    vineyard.connect().put(value, persist=True, name=name)


def delete(name: str) -> None:
    client = vineyard.connect()
    object_id = client.get_name(name)
    client.drop_name(name)
    client.delete(object_id)


def objects() -> dict[str, int]:
    """Return all named objects, after this instance has caught up with etcd."""
    client = vineyard.connect()
    client.sync_meta()
    return {name: client.get(object_id) for name, object_id in client.list_names("*").items()}
