"""The flags of `raftctl import`, and its steps: read, compare, show, check, ask and write."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from functools import partial
from io import BufferedReader
from pathlib import Path
from typing import Any

import click

from raftctl.failure import BAD_ARGUMENTS, Failure, warn
from raftctl.flags import Command, switch
from raftctl.golang import name
from raftctl.kubernetes.check import Check
from raftctl.printers import write_line, write_lines
from raftctl.reading.ranges import Spool
from raftctl.revert.diff import print_diff, transactions_note
from raftctl.revert.options import Options, shared_flags
from raftctl.revert.plan import pairs
from raftctl.revert.sources import Selection, from_cluster
from raftctl.revert.transactions import Transactions
from raftctl.revert.writing import Writer
from raftctl.session import session
from raftctl.transfer.comparison import WRITES, Action, Comparison, Step
from raftctl.transfer.new_leases import NewLeases
from raftctl.transfer.source import Source
from raftkv.admin.wording import plural
from raftkv.client import Client
from raftkv.system.progress_bars import progress_bars


class _FileOrFolder(click.File):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return Path(value) if value != "-" and os.path.isdir(value) else super().convert(value, param, ctx)


@click.command("import", cls=Command, arguments=None)
@click.argument("given", type=_FileOrFolder("rb"), default="-", metavar="[FILE | DIR]")
@click.option("--dest-prefix", metavar="TEXT", help="Prefix of the keys, in place of the export's. It may be empty.")
@switch("--overwrite", help="Replace keys that exist with another value.")
@switch("--skip-existing", help="Keep keys that exist with another value, and write the others.")
@switch("--skip-leased", help="Leave out keys that had a lease, and delete none that has one.")
@shared_flags
def import_keys(
    *,
    given: BufferedReader | Path,
    dest_prefix: str | None,
    overwrite: bool,
    skip_existing: bool,
    skip_leased: bool,
    options: Options,
) -> None:
    """Write the keys of an export, or the files of a folder.

    Without FILE, the export is read from standard input. It may be in gzip. Nothing is written unless the whole input
    is valid. If a key exists with another value, nothing is written either, unless you pass --overwrite or
    --skip-existing. Keys that are already equal are left alone, so the command can be repeated after an interruption.
    Keys that had a lease get a new one, with the time that was left at the export. Nobody renews it.

    Each file below DIR becomes a key: --dest-prefix and its path. Its bytes are the value. Names that begin with a dot
    are skipped, as are links out of DIR. A folder changes no key that has a lease, or whose file is skipped.

    Only --delete-new deletes keys: those below the prefix that the source lacks. It prints a diff, and asks. With
    --dry-run, it compares two clusters, or a folder and a cluster.

    Nothing is written if a Kubernetes object would harm the API server. To copy objects to another namespace, use
    `get -w manifest` and kubectl.

    \b
    Examples:
      raftctl import registry.jsonl
      raftctl import app.jsonl --match '*.json' --overwrite --dry-run
      raftctl export /app/ | raftctl import --dest-prefix /staging/ --skip-leased
      raftctl import config --dest-prefix /app/ --overwrite --delete-new --yes
      raftctl export /app/ | raftctl --endpoints 10.0.0.1:2379 import --delete-new --dry-run --exit-code
    """
    session().printer("simple")
    if overwrite and skip_existing:
        raise Failure("--overwrite and --skip-existing cannot be used together", BAD_ARGUMENTS)
    if not isinstance(given, Path) and given.isatty():
        raise Failure("missing argument FILE: name an export or a folder, or pipe an export in", BAD_ARGUMENTS)
    if options.delete_new:
        options.check_can_ask()
    if_different = Action.OVERWRITE if overwrite else Action.KEEP if skip_existing else Action.CONFLICT
    with session().client() as client, contextlib.ExitStack() as stack:
        view = session().view
        for_source, for_writes = (stack.enter_context(contextlib.closing(Spool())) for _ in range(2))
        with progress_bars(transient=True) as bars:
            source = Source(given, dest_prefix, for_source, bars)
            selection = Selection(source.prefix, True, options.globs)
            if options.delete_new:
                _check_deletable(source, selection)
            present = stack.enter_context(from_cluster(selection, 0, bars))
        comparison = Comparison(source, view, if_different, skip_leased=skip_leased, delete_new=options.delete_new)
        check, leases = Check(client, view.keyring), NewLeases(client, source.ttls)
        writes = Transactions(for_writes, view.keyring, max_ops=options.max_txn_ops, max_bytes=options.max_txn_bytes)

        def staged() -> Iterator[Step]:
            for step in comparison.steps(pairs(selection.among(source), present)):
                action, change, _ = step
                key, new, old = change
                if action in WRITES:
                    value, replaced = None if new is None else new.value, b"" if old is None else old.value
                    check.add(key, value, replaced, origin=source.origin(key))
                    if not options.dry_run:
                        writes.add(change)
                elif action is Action.UNCHANGED and new is not None and old is not None and new.lease:
                    leases.suggest(new.lease, old.lease)
                yield step
            writes.finish()

        _show(staged(), comparison, source, options)
        write_lines(transactions_note(len(writes)) if options.delete_new else ())
        _check_obstacle(comparison, options)
        check.enforce(force=options.force)
        if options.dry_run:
            options.exit_if(different=comparison.differs)
        else:
            _write(client, writes, leases, comparison, options, present.revision)


def _check_deletable(source: Source, selection: Selection) -> None:
    """Refuse a --delete-new that an empty variable or a wrong path could have caused."""
    if not source.prefix and (source.folder is not None or source.old_prefix):
        problem = "--delete-new would delete all other keys of the cluster"
        raise Failure(f"{problem}: give a --dest-prefix that is not empty", BAD_ARGUMENTS)
    if next(iter(selection.among(source)), None) is None:
        problem = f"{source.kind} has no keys{' that --match selects' if source.keys else ''}"
        keys = f"all such keys in {name(source.prefix) or 'the cluster'}"
        raise Failure(f"{problem}, so --delete-new would delete {keys}: check the source, or use `raftctl del`")


def _show(steps: Iterable[Step], comparison: Comparison, source: Source, options: Options) -> None:
    """Go through the steps, and print either their diff or the progress."""
    if options.dry_run or options.delete_new:
        print_diff(comparison.describe(steps))
        heading = "Dry run" if options.dry_run else f"Keys compared with {source.kind}"
        write_line(f"{heading}: {comparison.summary() or f'{source.kind} has no keys to import'}.")
        return
    with progress_bars(transient=True) as bars:
        show = bars.counter("comparing")
        for done, _ in enumerate(steps):
            if not done % 1000:
                show(done, source.keys)


def _check_obstacle(comparison: Comparison, options: Options) -> None:
    if (obstacle := comparison.obstacle()) is None:
        return
    # A diff of two sets of keys has not failed just because they differ.
    if not (options.dry_run and (options.delete_new or options.exit_code)):
        raise Failure(f"nothing was written, because {obstacle}", notes=obstacle.notes)
    warn(f"without --dry-run, the import would stop, because {obstacle}")


def _write(
    client: Client, writes: Transactions, leases: NewLeases, comparison: Comparison, options: Options, planned_at: int
) -> None:
    deleted = comparison.counts[Action.DELETE]
    if options.delete_new and writes.keys:
        options.confirm(f"Import {plural(writes.keys - deleted, 'key')}, and delete {deleted:,}?")
    verb, plan = "imported or deleted" if deleted else "imported", "diff" if options.delete_new else "comparison"
    writer = Writer(client, writes, verb=verb, plan=plan, repeat="run the command again")
    writer.write_all(planned_at=planned_at if options.delete_new else None, write=partial(leases.write, writer))
    comparison.counts[Action.EXPIRED] += writes.keys - writer.written
    done = f"Imported {plural(writer.written - deleted, 'key')}{f' and deleted {deleted:,}' if deleted else ''}"
    done = f"{done} at revision {writer.revision}" if writer.written else "Nothing to import"
    write_line("; ".join(filter(None, (done, comparison.summary(without=WRITES)))) + ".")
