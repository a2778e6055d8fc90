"""The range of all keys with a prefix, for the server and its clients."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the `range_end` of all keys with this prefix. As in etcd's API, a zero byte means that there is no end.

    Example:
        >>> prefix_end(b"a"), prefix_end(b"a\\xff"), prefix_end(b"")
        (b'b', b'b', b'\\x00')
    """
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\0"


def common_prefix(one: bytes, other: bytes) -> bytes:
    """Return the longest prefix of both keys.

    Example:
        >>> common_prefix(b"a/b", b"a/c"), common_prefix(b"a/b", b"a"), common_prefix(b"a", b"b")
        (b'a/', b'a', b'')
    """
    length = min(len(one), len(other))
    return one[: next((at for at in range(length) if one[at] != other[at]), length)]
