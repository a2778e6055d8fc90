"""import: write the keys of an export.

The file is read three times, so that no more than a transaction is in memory: to check it, to compare it with the
cluster, and to write. The keys that differ are not remembered in between, but found again.
"""

import contextlib
import enum
from collections import Counter
from collections.abc import Iterable, Iterator
from io import BufferedReader
from itertools import islice

import click

from raftctl import golang
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import Command, force, switch
from raftctl.golang import name, raw
from raftctl.kubernetes.check import Check
from raftctl.kubernetes.encryption import Keyring
from raftctl.kubernetes.rules import is_stale
from raftctl.printers import write_line, write_lines
from raftctl.revert.plan import Change, Selection, is_same, pairs, split
from raftctl.revert.sources import from_cluster
from raftctl.revert.writing import Writer, encrypted, max_txn_bytes_option, max_txn_ops_option
from raftctl.session import session
from raftctl.transfer.leases import NewLeases
from raftctl.transfer.lines import Reader
from raftctl.transfer.source import Source
from raftkv.admin.wording import plural
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.system import quoting
from raftkv.system.progress_bars import ProgressBars, progress_bars

LISTED_CONFLICTS = 10
"""Maximum number of keys that an error names."""


class Action(enum.Enum):
    """What an import does with a key. The values are the words of the summary."""

    CREATE = "to create"
    OVERWRITE = "to overwrite"
    CONFLICT = "in conflict"
    UNCHANGED = "unchanged"
    KEEP = "kept"
    SKIP = "skipped"
    EXPIRED = "expired"


_WRITES = (Action.CREATE, Action.OVERWRITE)


@click.command("import", cls=Command, arguments=None)
@click.argument("file", type=click.File("rb"), default="-")
@click.option("--dest-prefix", metavar="TEXT", help="Replace the prefix of the export with TEXT, which may be empty.")
@switch("--dry-run", help="Print what would be written, and change nothing.")
@switch("--overwrite", help="Replace keys that exist with another value.")
@switch("--skip-existing", help="Keep keys that exist with another value, and write the others.")
@switch("--skip-leased", help="Leave out keys that had a lease.")
@force
@max_txn_ops_option
@max_txn_bytes_option
def import_keys(
    *,
    file: BufferedReader,
    dest_prefix: str | None,
    dry_run: bool,
    overwrite: bool,
    skip_existing: bool,
    skip_leased: bool,
    force: bool,
    max_txn_ops: int,
    max_txn_bytes: int,
) -> None:
    """Write the keys of a file that `export` has printed.

    Without FILE, the export is read from standard input. It may be in gzip. Nothing is written unless the whole file is
    valid. If a key exists with another value, nothing is written either, unless you pass --overwrite or
    --skip-existing. No key is deleted. Keys that are already equal are left alone, so the command can be repeated after
    an interruption.

    Keys that had a lease get a new one, with the time that was left at the export. Nobody renews it.

    Nothing is written if a Kubernetes object would harm the API server. To copy objects to another namespace, use
    `get -w manifest` and kubectl.

    \b
    Examples:
      raftctl import registry.jsonl
      raftctl import app.jsonl --overwrite --dry-run
      raftctl export /app/ | raftctl import --dest-prefix /staging/ --skip-leased
    """
    session().printer("simple")
    if overwrite and skip_existing:
        raise Failure("--overwrite and --skip-existing cannot be used together", BAD_ARGUMENTS)
    if file.isatty():
        raise Failure("missing argument FILE: name an export, or pipe one in", BAD_ARGUMENTS)
    if_different = Action.OVERWRITE if overwrite else Action.KEEP if skip_existing else Action.CONFLICT
    with session().client() as client, contextlib.ExitStack() as stack:
        keyring = session().view.keyring
        export = _Export(stack.enter_context(contextlib.closing(Source(file))), dest_prefix, keyring)
        with progress_bars(transient=True) as bars:
            export.check(bars)
            present = stack.enter_context(from_cluster(client, Selection(export.prefix, prefix=True), 0, bars))

        def plan() -> Iterator[tuple[Action, Change]]:
            for change in pairs(export, present):
                if change.past is not None:
                    yield _action(change.past, change.present, export, if_different, skip_leased), change

        def checked() -> Iterator[tuple[Action, Change]]:
            for action, change in plan():
                if action in _WRITES and change.past is not None:
                    replaced = change.present.value if change.present else b""
                    check.add(change.key, change.past.value, replaced, origin=export.origin(change.key))
                yield action, change

        leases, check = NewLeases(client, export.ttls), Check(client, keyring)
        counts = _preview(checked()) if dry_run else _compare(checked(), export.keys, leases)
        if dry_run:
            write_line(f"Dry run: {_listed(counts) or 'the export has no keys'}.")
        if counts[Action.CONFLICT]:
            raise _conflict(plan(), counts[Action.CONFLICT])
        check.enforce(force=force)
        if dry_run:
            return
        total = sum(counts.pop(action, 0) for action in _WRITES)
        writer = Writer(client, total, verb="imported", plan="comparison", repeat="run the command again")
        with writer.reporting(), progress_bars(transient=True) as bars:
            show = bars.counter("writing")
            writes = (change for action, change in plan() if action in _WRITES)
            for batch in split(encrypted(writes, keyring), max_ops=max_txn_ops, max_bytes=max_txn_bytes):
                leases.write(writer, batch)
                show(writer.written, total)
    counts[Action.EXPIRED] += total - writer.written
    done = f"Imported {plural(writer.written, 'key')} at revision {writer.revision}"
    write_line("; ".join(filter(None, (done if writer.written else "Nothing to import", _listed(counts)))) + ".")


class _Export:
    """The keys of a file, with the names that they get at the destination. Call `check` first."""

    def __init__(self, source: Source, dest_prefix: str | None, keyring: Keyring) -> None:
        self._source = source
        self.keyring = keyring
        self._reader = Reader(source.lines, source.label)
        self._dest_prefix = dest_prefix
        self.prefix = b""
        """Prefix at the destination."""
        self.keys = 0
        self.ttls: dict[int, int] = {}
        """Seconds that each lease had left, by its ID at the source."""

    def check(self, bars: ProgressBars) -> None:
        """Read the whole file, and set the attributes.

        Raises:
            Failure: the file is not a complete export, or the new prefix lacks the slash of the old one.
        """
        show = bars.counter("checking", golang.humanize)
        for kv, ttl in self._reader:
            if kv.lease:
                self.ttls.setdefault(kv.lease, ttl)
            if bars.visible:
                self._source.report(show)
        _, self.keys, prefix = self._reader.summary
        self.prefix = prefix if self._dest_prefix is None else raw(self._dest_prefix)
        if self.prefix and prefix.endswith(b"/") and not self.prefix.endswith(b"/"):
            old, new = name(prefix), name(self.prefix)
            remedy = quoting.command("--dest-prefix", self.prefix + b"/")
            raise Failure(f"the key {old}a would become {new}a: use {remedy}", BAD_ARGUMENTS)

    def origin(self, key: bytes) -> bytes:
        """Return the name that a key has in the file."""
        return self._reader.summary.prefix + key[len(self.prefix) :]

    def __iter__(self) -> Iterator[KeyValue]:
        old_prefix = self._reader.summary.prefix
        for kv, _ in self._reader:
            origin, kv.key = kv.key, self.prefix + kv.key[len(old_prefix) :]
            if origin != kv.key and self.keyring.path:
                kv.value = self.keyring.move(origin, kv.key, kv.value)
            if not kv.key:
                raise Failure(f"the key {name(old_prefix)} would become empty: give a --dest-prefix that is not")
            yield kv


def _action(
    exported: KeyValue, present: KeyValue | None, export: _Export, if_different: Action, skip_leased: bool
) -> Action:
    if exported.lease and skip_leased:
        return Action.SKIP
    # An imported key has another lease than the exported one, so it matters only whether there is one.
    if (
        present is not None
        and bool(present.lease) == bool(exported.lease)
        and is_same(present, exported, export.keyring)
        and not is_stale(export.keyring, present.key, present.value)
    ):
        return Action.UNCHANGED
    if exported.lease and not export.ttls[exported.lease]:
        return Action.EXPIRED
    return Action.CREATE if present is None else if_different


def _compare(plan: Iterable[tuple[Action, Change]], keys: int, leases: NewLeases) -> Counter[Action]:
    """Count the actions, and find the leases that an interrupted import has granted."""
    counts: Counter[Action] = Counter()
    with progress_bars(transient=True) as bars:
        show = bars.counter("comparing")
        for done, (action, (_, exported, present)) in enumerate(plan, 1):
            counts[action] += 1
            if action is Action.UNCHANGED and exported is not None and present is not None:
                leases.suggest(exported.lease, present.lease)
            show(done, keys)
    return counts


def _preview(plan: Iterable[tuple[Action, Change]]) -> Counter[Action]:
    """Print the action for each key that differs, with a diff if it exists. Count the actions."""
    counts: Counter[Action] = Counter()
    for action, (key, exported, present) in plan:
        counts[action] += 1
        if action is not Action.UNCHANGED:
            write_line(f"{action.name.lower()} {name(key)}")
        if action in (Action.OVERWRITE, Action.CONFLICT):
            hunks = list(session().view.diff(present, exported))
            write_lines(hunks or [" (the same value, but its lease or encryption differs)"])
    return counts


def _conflict(plan: Iterable[tuple[Action, Change]], count: int) -> Failure:
    keys = (change.key for action, change in plan if action is Action.CONFLICT)
    notes = [f"{name(key)} exists, and differs from the export" for key in islice(keys, LISTED_CONFLICTS)]
    if count > len(notes):
        notes.append(f"and {count - len(notes):,} more")
    return Failure(
        f"nothing was written, because {plural(count, 'key')} would be overwritten: "
        "use --overwrite, --skip-existing or another --dest-prefix",
        notes=tuple(notes),
    )


def _listed(counts: Counter[Action]) -> str:
    return ", ".join(f"{counts[action]:,} {action.value}" for action in Action if counts[action])
