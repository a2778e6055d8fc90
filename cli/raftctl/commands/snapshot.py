"""snapshot save, status, restore, salvage, and the other commands for files: hashkv, defrag --data-dir."""

import sys
from collections.abc import Callable, Iterator

import click

from raftctl import golang
from raftctl.client_errors import failing, text
from raftctl.failure import BAD_ARGUMENTS, ERROR, INCOMPLETE, NOT_SAVED, Failure, warn
from raftctl.flags import INT, UINT, Command, CommandGroup, lock_timeout, skip_hash_check, switch
from raftctl.reading.current_member import best_members
from raftctl.reading.files import refusals
from raftctl.session import TABLE_FORMATS, session
from raftctl.signals import unwinding_on_signals
from raftctl.startup import when_ready
from raftkv.admin.wording import plural
from raftkv.backup.snapshot.conversion import examine
from raftkv.client import ClientError, Unavailable
from raftkv.system.progress_bars import progress_bars
lazy from raftkv.admin.salvage import SalvageReport, salvage
lazy from raftkv.client import Client, Snapshot
lazy from raftkv.server.datadir.offline import defragment, hash_offline
lazy from raftkv.server.restore.new_data_dir import Plan, Skip, restore

snapshot = CommandGroup(
    "snapshot",
    help="""Save, inspect, restore and salvage snapshots.

    \b
    Example:
      raftctl snapshot save backup.db
    """,
)


@snapshot.command("save", arguments="FILE")
def save(path: str) -> None:
    """Save a snapshot of a member to FILE.

    The snapshot contains all keys and their history at one revision, in etcd's format. FILE is created after the
    snapshot has been verified and synced to disk. --command-timeout does not limit the transfer. Of several
    endpoints, the command picks a member that is up to date, and names it.

    If a member of raftkv has lost its quorum or is superseded, its snapshot is unconfirmed, and may lack acknowledged
    writes. Such a snapshot never replaces an existing FILE. Otherwise it is written, and the exit status is 8. A member
    that has not caught up since its start refuses: stop it, and use `raftctl snapshot salvage`.

    If FILE is -, the snapshot is written to standard output, and is complete only if the exit status is 0 or 8.

    \b
    Examples:
      raftctl snapshot save backup.db --endpoints localhost:2379
      raftctl snapshot save - > backup.db
    """
    if path == "-" and sys.stdout.isatty():
        raise Failure("standard output is a terminal: redirect it to a file or a pipe, or give FILE", BAD_ARGUMENTS)
    try:
        with failing(NOT_SAVED):
            endpoint, saved = _save_from_best(path)
    except Failure as error:
        # In etcdctl, all errors except invalid arguments have this status.
        if error.status == ERROR:
            raise Failure(str(error), NOT_SAVED, notes=error.notes) from error
        raise
    report = sys.stderr if path == "-" else sys.stdout
    print("Snapshot written to standard output" if path == "-" else f"Snapshot saved at {path}", file=report)
    # Older servers do not report their version.
    if saved.storage_version:
        print(f"Server version {saved.storage_version}", file=report)
    if saved.may_be_stale:
        report.flush()
        raise Failure(
            f"the snapshot was written, but may lack acknowledged writes, because {endpoint} has no quorum or is "
            "superseded. Prefer one from a member that serves. If the quorum is lost for good, this member's log may "
            "hold later writes: stop it, and run `raftctl snapshot salvage DATA_DIR FILE --assume-committed`",
            INCOMPLETE,
        )


def _save_from_best(path: str) -> tuple[str, Snapshot]:
    """Save the snapshot of the best member that sends one, and return its endpoint too."""
    endpoints = session().endpoints
    if len(endpoints) == 1:
        return endpoints[0], _save(endpoints[0], path)
    members = list(when_ready(best_members).items())
    while True:
        endpoint, name = members.pop(0)
        print(f"Using the member {name} at {endpoint}", file=sys.stderr)
        try:
            return endpoint, _save(endpoint, path)
        except Unavailable as error:
            if not members:
                raise
            warn(f"{name} sent no snapshot: {text(error)}")


def _save(endpoint: str, path: str) -> Snapshot:
    try:
        with session().client([endpoint]) as client, progress_bars() as bars:
            receiving = bars.counter("receiving", golang.humanize)
            return when_ready(lambda: _receive(client, path, receiving))
    except FileExistsError as error:
        raise Failure(f"did not replace {path} from {endpoint}: {error.strerror}") from error
    except OSError as error:
        raise Failure(f"could not write {path}: {(error.strerror or str(error)).lower()}") from error


def _receive(client: Client, path: str, progress: Callable[[int, int], None]) -> Snapshot:
    if path != "-":
        return client.admin.save_snapshot(path, progress=progress)
    written = 0

    def note(done: int, total: int) -> None:
        nonlocal written
        written = done
        progress(done, total)

    try:
        return client.admin.save_snapshot(sys.stdout.buffer, progress=note)
    except ClientError as error:
        if not written:
            raise
        # The caller must not try again: it would append a second snapshot to the part that is already out.
        raise Failure(f"the output is not a complete snapshot: {text(error)}") from error


@snapshot.command("status", arguments="FILE")
@skip_hash_check
def status(path: str, *, skip_hash_check: bool) -> None:
    """Verify a snapshot, and print its hash, revision, number of keys, size and storage version.

    \b
    Example:
      raftctl snapshot status backup.db -w table
    """
    with refusals(), progress_bars() as bars:
        found = examine(path, bars.counter("checking", golang.humanize), skip_hash_check=skip_hash_check)
    row = (f"{found.hash:x}", str(found.revision), str(found.keys), golang.humanize(found.size_bytes), found.version)
    headings = ("HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION")
    names = ("hash", "revision", "totalKey", "totalSize", "version")
    session().printer(*TABLE_FORMATS).table(headings, [row], dict(zip(names, found, strict=True)))


@snapshot.command("restore", arguments="FILE")
@click.option("--name", metavar="NAME", help="Name of this member in --initial-cluster.  [default: default]")
@click.option("--data-dir", metavar="DIR", help="Data directory to create.  [default: ${name}.raftkv]")
@click.option(
    "--initial-cluster",
    metavar="NAME=URL,…",
    help="Members of the new cluster.  [default: ${name}=${initial-advertise-peer-urls}]",
)
@click.option(
    "--initial-advertise-peer-urls",
    metavar="URLS",
    help="Peer URLs of this member.  [default: http://localhost:2380]",
)
@click.option(
    "--initial-cluster-token",
    metavar="TEXT",
    help="Distinguishes clusters with the same URLs.  [default: etcd-cluster]",
)
@click.option("--wal-dir", default="", metavar="DIR", help="No effect: the WAL is in the data directory.")
@click.option("--initial-memory-map-size", type=UINT, hidden=True, expose_value=False)
@lock_timeout
@skip_hash_check
@click.option(
    "--bump-revision", type=UINT, metavar="N", help="Skip N revisions; 0 keeps the revision.  [default: 1000000000]"
)
@switch("--mark-compacted", help="Compact to the increased revision, which discards the history.")
def restore_file(
    path: str,
    *,
    wal_dir: str,
    skip_hash_check: bool,
    bump_revision: int | None,
    mark_compacted: bool,
    **flags: str | None,
) -> None:
    """Create the data directory of a new member from a snapshot of raftkv or etcd 3.x.

    Run it once for each member of the new cluster, with the same FILE, --initial-cluster and token, and start the
    members with the same flags. Keys, history, revisions and leases are restored.

    The revision then skips ahead, so that none is used twice. A client that has seen later writes of the old cluster
    gets "compacted", and reads its keys again. Without a snapshot, make one with `raftctl snapshot salvage`.

    \b
    Examples:
      raftctl snapshot restore backup.db --data-dir restored
      raftctl snapshot restore backup.db --data-dir /var/lib/raftkv --name n1 --initial-cluster-token restored-1 \\
          --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380 \\
          --initial-advertise-peer-urls http://10.0.0.1:2380
      raftctl snapshot restore etcd.db --data-dir migrated
    """
    if wal_dir:
        print("Note: --wal-dir has no effect: the WAL is in the data directory", file=sys.stderr)
    if mark_compacted and bump_revision == 0:
        raise Failure("--mark-compacted needs a --bump-revision above 0: remove one of the two flags", BAD_ARGUMENTS)
    plan = Plan(
        path=path,
        flags=[f"--{name.replace('_', '-')}={value}" for name, value in flags.items() if value is not None],
        skip_hash_check=skip_hash_check,
        skip=Skip(compact=mark_compacted) if bump_revision is None else Skip(bump_revision, mark_compacted),
    )
    with refusals(), progress_bars() as bars:
        checking, writing = bars.counter("checking", golang.humanize), bars.counter("writing", golang.humanize)
        done = restore(plan, checking=checking, writing=writing)
    for note in done.notes:
        print(f"Note: {note}", file=sys.stderr)
    member = f"member {done.member_id:x} of cluster {done.cluster_id:x}"
    print(f"Restored {plural(done.keys, 'key')} at revision {done.revision} to {done.data_dir}: {member}")


@snapshot.command("salvage", arguments="DATA_DIR FILE")
@switch("--assume-committed", help="Count every entry of the log as committed, as --force-new-cluster does.")
@switch("--accept-loss", help="If log entries are lost, save the older state before them instead of refusing.")
def salvage_directory(source: str, path: str, *, assume_committed: bool, accept_loss: bool) -> None:
    """Save what is intact in the data directory of a stopped member to a new FILE.

    Use this if the member's quorum is lost for good, or no other member can repair its damage. FILE has the keys of
    the store and of the committed log entries, with leases, users and roles, and `raftctl snapshot restore` accepts it.
    DATA_DIR is only read. The directory of FILE needs room for three times the size of the store.

    DATA_DIR may also hold quarantined files, like member/quarantine/0001-lost, even while the member runs.

    A key whose latest value is unknown is left out, and never gets an older value. Such keys are listed, together with
    the transactions whose outcome is unknown. FILE is still written then, but the exit status is 8. If users or roles
    are damaged, or log entries are lost, no file is written and the exit status is 1.

    \b
    Examples:
      raftctl snapshot salvage /var/lib/raftkv salvaged.db
      raftctl snapshot salvage /mnt/read-only-copy salvaged.db -w json > missing.json
    """
    printer = session().printer("json", "simple", "table")
    with refusals(), unwinding_on_signals(), progress_bars() as bars:
        report = salvage(
            source,
            path,
            assume_committed=assume_committed,
            accept_loss=accept_loss,
            progress=lambda doing, done, total: bars.counter(doing, golang.humanize)(done, total),
        )
    printer.table(("FINDING", "SUBJECT", "DETAIL"), list(_findings(report)), _salvage_record(report))
    sys.stdout.flush()
    for note in report.notes:
        print(f"Note: {note}", file=sys.stderr)
    saved = f"{plural(report.keys, 'key')} at revision {report.revision} to {path}"
    if not report.complete:
        raise Failure(
            f"salvaged {saved}, but not everything: check the listed findings before you restore it", INCOMPLETE
        )
    print(f"Salvaged {saved}. Nothing is missing from what this member had.", file=sys.stderr)


def _findings(report: SalvageReport) -> Iterator[tuple[str, str, str]]:
    for key, revision in report.recovered:
        yield "recovered value", golang.quote(key), f"the log had an intact copy of revision {revision}"
    for problem in report.lost:
        yield "lost data", "unknown keys", problem
    for key, reason in sorted(report.missing_keys.items()):
        yield "missing key", golang.quote(key), reason
    for key, revision in report.missing_versions:
        yield "missing old value", golang.quote(key), f"its value of revision {revision} is damaged"
    for one in report.undecided:
        keys = f"; it may have changed {' '.join(map(golang.quote, one.keys))}" if one.keys else ""
        yield f"undecided {one.operation}", f"entry {one.entry}", one.reason + keys


def _salvage_record(report: SalvageReport) -> dict[str, object]:
    return {
        "complete": report.complete,
        "totalKey": report.keys,
        "revision": report.revision,
        "compactRevision": report.compacted_revision,
        "lastTerm": report.term,
        "lastEntry": report.entry,
        "missingKeys": [{"key": key, "reason": reason} for key, reason in sorted(report.missing_keys.items())],
        "missingOldValues": [one._asdict() for one in report.missing_versions],
        "undecided": [one._asdict() for one in report.undecided],
        "lost": report.lost,
        "recovered": [one._asdict() for one in report.recovered],
    }


@click.command("hashkv", cls=Command, arguments="PATH")
@click.option("--rev", type=INT, default=0, metavar="N", help="Last revision to hash.  [default: the newest]")
@lock_timeout
def hashkv(path: str, *, rev: int) -> None:
    """Print the hash of the history in a snapshot or a data directory.

    PATH is a snapshot, the file member/snap/db of a stopped etcd, or the data directory of a stopped member of raftkv.
    The hash is that of `raftctl endpoint hashkv`. It is followed by its revision and the compacted revision.
    A file is converted in $TMPDIR first, which needs about as much free space as the file's size.
    If a member's log has entries that its store lacks, as after a crash, --rev must name a revision of the store.

    \b
    Example:
      raftctl hashkv backup.db --rev 1000
    """
    printer = session().printer(*TABLE_FORMATS)
    with refusals():
        found = hash_offline(path, rev)
    record = dict(zip(("hash", "hashRevision", "compactRevision"), found, strict=True))
    printer.table(("HASH", "HASH REVISION", "COMPACT REVISION"), [tuple(map(str, found))], record)


def defragment_directory(path: str) -> None:
    """Defragment the store of a stopped member, and print its size before and after to stderr.

    Raises:
        Failure: the data directory is in use, or cannot be opened.
    """
    with refusals():
        before, after = defragment(path)
    print(f"{path}: {golang.humanize(before)} before, {golang.humanize(after)} now", file=sys.stderr)
