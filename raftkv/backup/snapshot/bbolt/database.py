"""Reading a bbolt file as buckets of keys.

The tree is walked iteratively, and no page is visited twice, so a damaged file cannot cause an endless loop. Keys must
be in ascending order, which readers rely on. The file is read instead of mapped, so that truncating it at the same time
causes an error and not a signal.
"""

import bisect
import os
from collections.abc import Iterator

from raftkv.backup.snapshot.bbolt import pages
from raftkv.backup.snapshot.bbolt.pages import DamagedFile, Element, Meta
from raftkv.system import files

_PAGE_SIZES = [1 << bits for bits in range(9, 25)]


class Database:
    """An open file.

    Every method raises DamagedFile if the file is damaged, and OSError if it cannot be read.
    """

    def __init__(self, file: str | int, size_bytes: int | None = None) -> None:
        """Open a path, or duplicate a descriptor, and use the file's first `size_bytes` bytes; None: all of it."""
        self._fd = os.dup(file) if isinstance(file, int) else files.open_file(file, os.O_RDONLY)
        try:
            self._size_bytes = os.fstat(self._fd).st_size if size_bytes is None else size_bytes
            self._meta = self._newest_meta()
            if self._meta.high_water * self._meta.page_bytes > self._size_bytes:
                raise DamagedFile(
                    f"it is truncated: {self._meta.high_water} pages of {self._meta.page_bytes} bytes do not fit into "
                    f"{self._size_bytes} bytes"
                )
        except BaseException:
            os.close(self._fd)
            raise
        self.root = BoltBucket(self, self._meta.root, None, "the root bucket")

    @property
    def size_bytes(self) -> int:
        """Size of all allocated pages."""
        return self._meta.high_water * self._meta.page_bytes

    def close(self) -> None:
        """Close the file. Its buckets can no longer be used."""
        os.close(self._fd)

    def __enter__(self) -> Database:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _newest_meta(self) -> Meta:
        """Return the valid meta page of the latest transaction. Transactions write pages 0 and 1 alternately."""
        first = pages.decode_meta(self._read(0, pages.HEADER.size + pages.META_BYTES))
        sizes = [first.page_bytes] if first else _PAGE_SIZES
        found = [first] if first else []
        for size in sizes:
            second = pages.decode_meta(self._read(size, pages.HEADER.size + pages.META_BYTES))
            if second is not None and second.page_bytes == size:
                found.append(second)
        if not found:
            raise DamagedFile("neither meta page is valid: the file is damaged or not a bbolt database")
        return max(found, key=lambda meta: meta.transaction)

    def page(self, page_id: int) -> tuple[int, int, bytes]:
        """Return the kind (`BRANCH` or `LEAF`), the number of elements and the bytes of a page."""
        size = self._meta.page_bytes
        if not 2 <= page_id < self._meta.high_water:
            raise DamagedFile(f"page {page_id} is referenced but does not exist")
        head = self._read(page_id * size, size)
        found, flags, count, overflow = pages.HEADER.unpack_from(head)
        if found != page_id:
            raise DamagedFile(f"page {page_id} is corrupt: its header says page {found}")
        if page_id + overflow >= self._meta.high_water:
            raise DamagedFile(f"page {page_id} extends beyond the end of the file")
        if flags not in (pages.BRANCH, pages.LEAF):
            raise DamagedFile(f"page {page_id} has flags {flags:#x}: it is neither a branch nor a leaf")
        whole = head + self._read((page_id + 1) * size, overflow * size) if overflow else head
        if len(whole) != (overflow + 1) * size:
            raise DamagedFile(f"page {page_id} is truncated")
        return flags, count, whole

    def _read(self, offset: int, length: int) -> bytes:
        length = max(0, min(length, self._size_bytes - offset))
        parts = []
        while length and (data := files.read_at(self._fd, length, offset)):
            parts.append(data)
            offset, length = offset + len(data), length - len(data)
        return b"".join(parts)


class BoltBucket:
    """Keys with values, and nested buckets, in ascending order."""

    def __init__(self, database: Database, root: int, inline: bytes | None, where: str) -> None:
        """Refer to a bucket without reading it. Only `Database` and `buckets` call this.

        Args:
            root: the ID of the bucket's root page; 0 for an inline bucket.
            inline: the only page of an inline bucket, otherwise None.
            where: the description of the bucket in error messages.
        """
        self._database = database
        self._root = root
        self._inline_page = inline
        self._where = where
        self._branches: dict[int, list[tuple[bytes, int]]] = {}
        """The first keys and the children of the branch pages that `get` has passed."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it does not exist."""
        if self._inline_page is not None:
            return dict(self.items()).get(key)
        page_id, seen = self._root, set[int]()
        while page_id not in seen:
            seen.add(page_id)
            if page_id not in self._branches:
                kind, count, page = self._database.page(page_id)
                where = f"page {page_id} of {self._where}"
                if kind == pages.LEAF:
                    return next((value for _, found, value in pages.leaf(page, count, where) if found == key), None)
                self._branches[page_id] = list(pages.branch(page, count, where))
            if not (before := bisect.bisect_right(self._branches[page_id], key, key=lambda child: child[0])):
                return None
            _, page_id = self._branches[page_id][before - 1]
        raise DamagedFile(f"page {page_id} appears twice in {self._where}")

    def elements(self) -> Iterator[Element]:
        """Iterate over keys and nested buckets. After a DamagedFile, the elements returned before were well-formed."""
        last: bytes | None = None
        for where, page, count in self._leaves():
            for is_bucket, key, value in pages.leaf(page, count, where):
                if last is not None and key <= last:
                    raise DamagedFile(f"{where} has keys out of order")
                last = key
                yield is_bucket, key, value

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over keys and values, as `elements` does."""
        for is_bucket, key, value in self.elements():
            if not is_bucket:
                yield key, value

    def buckets(self) -> Iterator[tuple[bytes, BoltBucket]]:
        """Iterate over the nested buckets."""
        for is_bucket, name, value in self.elements():
            if is_bucket:
                where = f"bucket {name!r}"
                if len(value) < pages.BUCKET_HEADER.size:
                    raise DamagedFile(f"{where} is truncated")
                root, _ = pages.BUCKET_HEADER.unpack_from(value)
                yield name, BoltBucket(self._database, root, None if root else value[pages.BUCKET_HEADER.size :], where)

    def _leaves(self) -> Iterator[tuple[str, bytes, int]]:
        """Iterate over the leaf pages from left to right: name, bytes and number of elements."""
        if self._inline_page is not None:
            yield self._inline_leaf(self._inline_page)
            return
        seen: set[int] = set()
        waiting = [self._root]
        while waiting:
            page_id = waiting.pop()
            if page_id in seen:
                raise DamagedFile(f"page {page_id} appears twice in {self._where}")
            seen.add(page_id)
            kind, count, page = self._database.page(page_id)
            where = f"page {page_id} of {self._where}"
            if kind == pages.LEAF:
                yield where, page, count
                continue
            children = [child for _, child in pages.branch(page, count, where)]
            waiting += reversed(children)

    def _inline_leaf(self, page: bytes) -> tuple[str, bytes, int]:
        if len(page) < pages.HEADER.size:
            raise DamagedFile(f"{self._where} has no page")
        _, flags, count, overflow = pages.HEADER.unpack_from(page)
        if flags != pages.LEAF or overflow:
            raise DamagedFile(f"{self._where} has an inline page that is not a leaf")
        return f"the page of {self._where}", page, count
