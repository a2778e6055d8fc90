"""Opens the archive of a continuous backup. The functions import its modules, to keep --help and completion fast."""

import contextlib
import sys
from collections.abc import Callable, Iterable, Iterator

from raftctl import golang
from raftctl.failure import Failure
from raftkv.system.progress_bars import ProgressBars
lazy from raftkv.backup.archive import ArchiveError, BlockDecoder, Bucket, open_bucket, read_identities


@contextlib.contextmanager
def opened_archive(url: str) -> Iterator[Bucket]:
    """Open an archive, and turn its errors into a Failure until the block ends."""
    try:
        yield open_bucket(url)
    except ArchiveError as error:
        print_notes(getattr(error, "__notes__", ()))
        raise Failure(str(error)) from error


def make_decoder(identity: str | None) -> BlockDecoder:
    """Return a decoder with the keys in the file of --identity.

    Raises:
        ArchiveError: the file cannot be read, or holds no valid key.
    """
    return BlockDecoder(() if identity is None else read_identities(identity))


def byte_progress(bars: ProgressBars) -> Callable[[str, int, int], None]:
    """Return a callback that shows a stage, its processed bytes and its total bytes."""
    return lambda stage, done, total: bars.counter(stage, golang.humanize)(done, total)


def print_notes(notes: Iterable[str]) -> None:
    """Print remarks about an archive to standard error."""
    for note in notes:
        print(f"Note: {note}", file=sys.stderr)
