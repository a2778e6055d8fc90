"""Key intervals, as requests write them: `key` and `range_end` (etcd's KV API)."""

type Interval = tuple[bytes, bytes | None]
"""Half-open: first key and end; an end of None means unbounded."""

EVERYTHING = b"\0"


def interval(key: bytes, range_end: bytes) -> Interval:
    """Return the interval that a request's `key` and `range_end` stand for.

    >>> interval(b"a", b"")
    (b'a', b'a\\x00')
    >>> interval(b"a", b"b")
    (b'a', b'b')
    >>> interval(b"a", b"\\0")
    (b'a', None)
    """
    if not range_end:
        return key, key + b"\0"
    if range_end == EVERYTHING:
        return (b"" if key == EVERYTHING else key), None
    return key, range_end


def contains(span: Interval, key: bytes) -> bool:
    """Return whether the key is in the interval."""
    first, end = span
    return first <= key and (end is None or key < end)
