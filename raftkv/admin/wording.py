"""Numbers, lists and keys as they appear in sentences."""

from collections.abc import Iterable


def size(count: float) -> str:
    """Format a number of bytes.

    >>> size(900), size(1536), size(2 << 30)
    ('900 B', '1.5 KiB', '2.0 GiB')
    """
    power = min(max(int(count).bit_length() - 1, 0) // 10, 6)
    return f"{count / 1024**power:.1f} {' KMGTPE'[power]}iB" if power else f"{count:.0f} B"


def duration(seconds: float) -> str:
    """Format a duration in the unit that suits it.

    >>> duration(0.0012), duration(0.25), duration(3), duration(600), duration(5 * 86400)
    ('1.2 ms', '250 ms', '3.0 s', '10 minutes', '5 days')
    """
    for unit, length in (("day", 86400), ("hour", 3600), ("minute", 60)):
        if seconds >= 2 * length:
            return plural(int(seconds // length), unit)
    return f"{seconds:.1f} s" if seconds >= 1 else f"{seconds * 1000:.{1 if seconds < 0.01 else 0}f} ms"


def plural(count: float, noun: str, several: str = "") -> str:
    """Return a number with its noun. `several` is the plural form, if it is not `noun` + s.

    >>> plural(1, "key"), plural(1200, "key"), plural(2, "copy", "copies")
    ('1 key', '1,200 keys', '2 copies')
    """
    return f"{count:,.0f} {noun if count == 1 else several or noun + 's'}"


def listed(words: Iterable[str]) -> str:
    """Join words with commas and "and".

    >>> listed("a"), listed("abc")
    ('a', 'a, b and c')
    """
    *others, last = words
    return f"{', '.join(others)} and {last}" if others else last


def lease_id(lease: int) -> str:
    """Format the ID of a lease as etcdctl does.

    >>> lease_id(0x694D77AA9E38260)
    '0694d77aa9e38260'
    """
    return f"{lease:016x}"


def printable(key: bytes) -> str:
    """Return a key as text that is safe to print to a terminal."""
    text = key.replace(b"\\", b"\\\\").decode(errors="backslashreplace")
    return "".join(one if one.isprintable() else "".join(f"\\x{byte:02x}" for byte in one.encode()) for one in text)
