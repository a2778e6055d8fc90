"""The flags of `raftctl revert`, and its steps: read, show, check, ask and write."""

import contextlib
import os
import sys
from collections.abc import Iterator

import click

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import INT, Command, GoType, identity_option, skip_hash_check, switch
from raftctl.golang import name, raw
from raftctl.kubernetes.check import Check
from raftctl.printers import write_line, write_lines
from raftctl.reading.ranges import Spool
from raftctl.revert import sources
from raftctl.revert.deleted import OTHER_KEYS, Deletion, find_key, find_namespace
from raftctl.revert.diff import describe, print_diff, transactions_note
from raftctl.revert.options import Options, shared_flags
from raftctl.revert.plan import Change, Plan, make_plan, pairs
from raftctl.revert.sources import Selection
from raftctl.revert.transactions import Transactions
from raftctl.revert.writing import Writer
from raftctl.session import session
from raftkv.admin.wording import plural
from raftkv.protocol.times import parse_time
from raftkv.system import files, quoting
from raftkv.system.progress_bars import progress_bars
lazy from raftctl.reading.changes import ClusterChanges
lazy from raftctl.reading.files import Snapshot, opened
lazy from raftctl.revert.archive import from_archive
lazy from raftkv.backup.archive import Target


@click.command("revert", cls=Command, arguments="KEY")
@switch("--prefix", help="Revert all keys with the prefix KEY.")
@click.option("--rev", type=INT, metavar="N", help="Revision to go back to.  [default: that of a snapshot file]")
@click.option(
    "--time",
    type=GoType("time", parse_time),
    metavar="TIME",
    help='Time to go back to, in an archive: RFC 3339, local time without a zone, or "10m ago".',
)
@switch("--deleted", help="Go back to just before the deletion of KEY began, or that of the Namespace in --match.")
@click.option(
    "--from",
    "source",
    type=click.Path(readable=False),
    metavar="URL_OR_FILE",
    help="Read the old values from an archive, a snapshot, or a copy of etcd's member/snap/db.",
)
@skip_hash_check
@click.option("--timeline", metavar="ID", help="Timeline of the archive to read.  [default: the cluster's own history]")
@identity_option
@shared_flags
def revert(
    key: str,
    *,
    prefix: bool,
    rev: int | None,
    time: int | None,
    deleted: bool,
    source: str | None,
    skip_hash_check: bool,
    timeline: str | None,
    identity: str | None,
    options: Options,
) -> None:
    """Put keys back as they were at an earlier revision or time.

    The old values come from the history of the cluster, or from the backup in --from. The command prints a diff, asks,
    and writes them as new revisions, in the order in which the keys were created. It never overwrites a change that
    is made after the diff, and can be repeated after an interruption. Keys that have a lease, or had one then, are
    skipped. With --encryption-config, a value that has an older encryption key gets the current one.

    Nothing is written if a Kubernetes object would harm the API server, or would be deleted again.

    In an archive, only the cluster's own timeline and its ancestors are read. Any other needs --timeline, as does etcd.

    \b
    Examples:
      raftctl revert /app/config --rev 1200
      raftctl revert /registry/secrets/shop/login --deleted
      raftctl revert /registry/ --prefix --match /registry/namespaces/shop --deleted
      raftctl revert /app/ --prefix --match '*.json' --rev 1200 --dry-run --exit-code
      raftctl revert /app/ --prefix --from backup.db --delete-new --yes
      raftctl revert /app/ --prefix --time "10m ago" --from s3://backups/production --identity backup.key
      raftctl revert /app/config --rev 1200 --from file:///mnt/backup --timeline 69a446e0e4d17386
    """
    if deleted:
        _check_deleted(rev=rev is not None, delete_new=options.delete_new, needs_match=prefix and not options.globs)
    else:
        _check_restore_point(rev, time, has_default=source is not None and "://" not in source)
    url = _archive_url(source, time=time, timeline=timeline, identity=identity)
    options.check_can_ask()
    selection, force = Selection(raw(key), prefix, options.globs), options.force
    repeat, warning = "run the command again", None
    with session().client() as client, contextlib.ExitStack() as stack:
        view = session().view
        # Reading a backup can take minutes, so a wrong endpoint or password should fail first.
        sources.current_revision(client, selection)
        file = None
        if url is not None:
            archived = from_archive(client, url, Target(rev, time, timeline), identity=identity)
            file, rev, timeline, warning = stack.enter_context(archived)
            if time is not None and not deleted:
                # Suggest the exact revision, because "10m ago" would select a different restore point in the next run.
                repeat += f" (with --rev {rev} --timeline {timeline} instead of --time)"
        elif source is not None:
            file = stack.enter_context(opened(source, skip_hash_check=skip_hash_check))
        target: Deletion | None = Deletion(selection, rev or 0)
        history = stack.enter_context(contextlib.ExitStack())
        if deleted:
            cluster = history.enter_context(ClusterChanges())
            target = (find_namespace if prefix else find_key)(client, file or cluster, selection, view, force=force)
        if target is None:
            write_lines((f"{name(selection.key)} exists, and is not being deleted.", "Nothing to revert."))
            return
        for_plan, for_writes = (stack.enter_context(contextlib.closing(Spool())) for _ in range(2))
        plan, rev, now = _plan(file, target, for_plan, options)
        check = Check(client, view.keyring, is_revert=True)
        writes = Transactions(for_writes, view.keyring, max_ops=options.max_txn_ops, max_bytes=options.max_txn_bytes)
        print_diff(describe(plan, _staged(plan, check, writes), rev, view))
        write_lines(transactions_note(len(writes)))
        # Warnings follow the diff, which would otherwise push them off the screen. Closing the history may print one.
        sys.stdout.flush()
        history.close()
        if warning is not None:
            print(f"Warning: {warning}", file=sys.stderr)
        check.enforce(force=force)
        keys = plural(writes.keys, "key")
        if not writes.keys:
            write_line("Nothing to revert.")
        elif not options.dry_run:
            options.confirm(f"Revert {keys}?")
            writer = Writer(client, writes, verb="reverted", plan="diff", repeat=repeat)
            writer.write_all(planned_at=now)
            write_line(f"Reverted {keys} at revision {writer.revision}.")
        options.exit_if(different=bool(writes.keys or plan.leased))


def _plan(file: Snapshot | None, target: Deletion, spool: Spool, options: Options) -> tuple[Plan, int, int]:
    """Compare the keys of the file, or of the cluster's history, with the current ones. Also return both revisions."""
    view, selection = session().view, target.selection
    with contextlib.ExitStack() as stack:
        past = None if file is None else sources.from_file(file.read, selection, target.revision)
        with progress_bars(transient=True) as bars:
            past = past or stack.enter_context(sources.from_cluster(selection, target.revision, bars))
            present = stack.enter_context(sources.from_cluster(selection, 0, bars))
        changes = target.missing(pairs(past, present), view, force=options.force)
        return make_plan(changes, spool, view.keyring, delete_new=options.delete_new), past.revision, present.revision


def _staged(plan: Plan, check: Check, writes: Transactions) -> Iterator[Change]:
    """Yield the writes of a plan, and add each to the check and the transactions. One pass thus serves all three."""
    for change in plan.writes:
        key, past, present = change
        check.add(key, None if past is None else past.value, b"" if present is None else present.value)
        writes.add(change)
        yield change
    writes.finish()


def _check_deleted(*, rev: bool, delete_new: bool, needs_match: bool) -> None:
    if rev or delete_new:
        raise Failure(f"--deleted and {'--rev' if rev else '--delete-new'} cannot be used together", BAD_ARGUMENTS)
    if needs_match:
        remedy = "select its Namespace, as in --match /registry/namespaces/shop"
        raise Failure(f"--deleted with --prefix brings back one namespace: {remedy}. {OTHER_KEYS}", BAD_ARGUMENTS)


def _check_restore_point(revision: int | None, time_us: int | None, *, has_default: bool) -> None:
    if revision is not None and time_us is not None:
        raise Failure("--rev and --time cannot be used together", BAD_ARGUMENTS)
    if time_us is None and (not has_default if revision is None else revision < 1):
        raise Failure("give the restore point: --rev with a revision of 1 or more, --time or --deleted", BAD_ARGUMENTS)


def _archive_url(source: str | None, **archive_flags: object) -> str | None:
    """Return `source` if it is a URL. Otherwise refuse the flags that only an archive can serve."""
    if source is not None and "://" in source:
        return source
    if source is not None and os.path.isdir(source):
        flag = quoting.command("--from", files.url_of_path(os.path.abspath(source)))
        raise Failure(f"--from {source} is a directory: if it is an archive, use {flag}", BAD_ARGUMENTS)
    for flag, value in archive_flags.items():
        if value is not None:
            raise Failure(f"--{flag} needs an archive: give --from with the cluster's --backup-url", BAD_ARGUMENTS)
    return None
