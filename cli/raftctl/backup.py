"""backup list, verify and export: the commands that read the archive of a continuous backup."""

import contextlib
import os
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

import click

from raftctl import golang
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import UINT, CommandGroup, GoType, switch
from raftctl.progress import waiting
from raftctl.session import session
from raftctl.signals import unwinding_on_signals
from raftctl.times import parse_time
from raftkv.system.progress_bars import progress_bars
from raftkv.tools.doctor.wording import plural

# `raftkv.backup.archive` is imported inside the functions, to keep --help and shell completion fast.
if TYPE_CHECKING:
    from raftkv.backup.archive import BlockDecoder, Bucket, Exported, RestorePoint, Span

_RESTORE_ADVICE = """\
To restore it, stop the old cluster. Then run this for each member, adding its --name, --data-dir, --initial-cluster
and --initial-advertise-peer-urls:

  {command}

`etcdutl snapshot restore` takes the same arguments.
All members must use the same command, and only for one restore. It raises the revision to the current time in
microseconds, so that clients never see it go back. For another restore, export again.
The locks, users and passwords of that point return. Kubernetes also needs its encryption keys of that time."""

backup = CommandGroup(
    "backup",
    help="""List, verify and export a continuous backup.

    URL is the --backup-url of the cluster: file:///PATH or s3://BUCKET/PREFIX. The credentials and the endpoint of S3
    come from the AWS_* variables. These commands need no running member.

    \b
    Example:
      raftctl backup list s3://backups/production
    """,
)

identity_option = click.option(
    "--identity",
    type=click.Path(readable=False),
    metavar="FILE",
    help="Private keys of an encrypted archive, as age-keygen writes them.",
)


@backup.command("init", arguments="URL")
@click.option(
    "--recipient",
    "recipients",
    multiple=True,
    metavar="KEY,...",
    help="Public keys of age, as in the cluster's --backup-recipient.  [default: no encryption]",
)
@switch("--force", help="Change the recipients of an existing archive.")
def init_archive(url: str, *, recipients: tuple[str, ...], force: bool) -> None:
    """Create an archive, repair its label, or change its recipients.

    A new cluster creates its archive itself, but only once, because a missing archive may be a missing mount. Use this
    command after an archive was lost, or to move to another URL. Existing backups are left as they are. For a
    directory, run it as the user of the members. The parent directory must exist.

    \b
    Examples:
      raftctl backup init file:///mnt/backup
      raftctl backup init s3://backups/production --recipient "$(age-keygen -y backup.key)"
      raftctl backup init s3://backups/production --recipient "$(age-keygen -y new.key)" --force
    """
    from raftkv.backup.archive import BlockEncoder
    from raftkv.backup.archive.labelling import describe_encryption, label_archive

    printer = session().printer("json", "simple")
    with opened_archive(url) as bucket, waiting("writing the label"):
        # An empty value is refused as an invalid key. It may be an unset variable, and must not mean "no encryption".
        encoder = BlockEncoder([key.strip() for keys in recipients for key in keys.split(",")])
        changed = label_archive(bucket, encoder, force=force)
    encryption = describe_encryption(encoder.recipients)
    if session().form == "json":
        printer.table((), (), {"url": bucket.url, "recipients": encoder.recipients, "changed": changed})
    elif changed:
        print(f"Initialized the archive {bucket.url}: new objects are {encryption}")
    else:
        print(f"The archive {bucket.url} already exists, and is {encryption}")


@backup.command("list", arguments="URL")
def list_spans(url: str) -> None:
    """Print the times and revisions that can be restored.

    Every revision and every time within a span is a restore point. Only the names of the objects are read, so no
    key is needed, and damage is not detected. The exit status is 1 if nothing can be restored.

    \b
    Examples:
      raftctl backup list file:///mnt/backup
      raftctl backup list s3://backups/production -w table
    """
    from raftkv.backup.archive import Catalog, format_time

    printer = session().printer("json", "simple", "table")
    with opened_archive(url) as bucket, waiting("listing"):
        catalog = Catalog.read(bucket)
    notes = list(catalog.incomplete)
    if catalog.foreign:
        more = f" and {len(catalog.foreign) - 1} more" if len(catalog.foreign) > 1 else ""
        notes.append(f"ignoring what is not part of a backup: {catalog.foreign[0]!r}{more}")
    _print_notes(notes)
    if not catalog.spans:
        raise Failure(f"{bucket.url} holds no complete backup: check the URL, and the log of the cluster's leader")
    if session().form == "simple":
        _print_spans(catalog.spans)
        return
    rows = [
        (
            span.timeline,
            f"{span.first.revision} to {span.last.revision}",
            format_time(span.first.time_us),
            format_time(span.last.time_us),
            str(span.base_backups),
            golang.humanize(span.size_bytes),
        )
        for span in catalog.spans
    ]
    record = {
        "spans": [_span_record(span) for span in catalog.spans],
        "incomplete": catalog.incomplete,
        "foreign": catalog.foreign,
        "totalSize": catalog.size_bytes,
    }
    printer.table(("TIMELINE", "REVISIONS", "FROM", "TO", "BASE BACKUPS", "SIZE"), rows, record)


@backup.command("verify", arguments="URL")
@identity_option
@click.option("--timeline", metavar="ID", help="Timeline to verify.  [default: all]")
def verify_archive(url: str, *, identity: str | None, timeline: str | None) -> None:
    """Restore an archive into a temporary directory, and compare it with the hashes that the cluster recorded.

    The directory is created in $TMPDIR, which needs about as much free space as a member's data. A success is recorded
    in the archive, and the cluster then keeps what was verified until a later verification succeeds.

    \b
    Examples:
      raftctl backup verify file:///mnt/backup
      raftctl backup verify s3://backups/production --identity backup.key
    """
    from raftkv.backup.archive import verify

    printer = session().printer("json", "simple")
    with opened_archive(url) as bucket, _working() as progress:
        done = verify(bucket, make_decoder(identity), timeline=timeline, progress=progress)
    _print_notes(done.notes)
    if session().form == "json":
        spans = [_span_record(span) for span in done.spans]
        printer.table((), (), {"spans": spans, "objects": done.objects, "hashes": done.hashes})
        return
    _print_spans(done.spans)
    print(f"Verified {plural(done.objects, 'object')} and {plural(done.hashes, 'hash', 'hashes')}")


@backup.command("export", arguments="URL FILE")
@click.option("--rev", type=UINT, metavar="N", help="Revision to export.")
@click.option(
    "--time",
    type=GoType("time", parse_time),
    metavar="TIME",
    help='Time to export: RFC 3339, local time without a zone, or "10m ago".',
)
@click.option("--timeline", metavar="ID", help="Timeline to export from, as `raftctl backup list` prints it.")
@identity_option
@switch("--force", help="Replace FILE if it exists.")
def export_snapshot(
    url: str, path: str, *, rev: int | None, time: int | None, timeline: str | None, identity: str | None, force: bool
) -> None:
    """Write a snapshot of one restore point to FILE, and print the command that restores it.

    Without --rev and --time, export the newest restore point. The snapshot has etcd's format, so raftkv and etcd both
    restore it. FILE is created when it is complete. Until then, its directory also needs space for a member's data.

    \b
    Examples:
      raftctl backup export file:///mnt/backup newest.db
      raftctl backup export file:///mnt/backup before.db --rev 41200
      raftctl backup export file:///mnt/backup before.db --time "10m ago"
      raftctl backup export s3://backups/production before.db --time 2026-03-01T14:05:00Z --identity backup.key
    """
    from raftkv.backup.archive import Target, export

    printer = session().printer("json", "simple")
    if rev is not None and time is not None:
        raise Failure("--rev and --time cannot be used together", BAD_ARGUMENTS)
    if os.path.isdir(path):
        raise Failure(f"{path} is a directory: give the name of the file to create", BAD_ARGUMENTS)
    if os.path.lexists(path) and not force:
        raise Failure(f"{path} exists: choose another name, or replace it with --force")
    target = Target(revision=rev, time_us=time, timeline=timeline)
    with opened_archive(url) as bucket, _working() as progress:
        done = export(bucket, make_decoder(identity), target, path, progress=progress)
    _print_notes(done.notes)
    advice = _RESTORE_ADVICE.format(command=_restore_command(path, done))
    if session().form == "json":
        record = {"file": path, "timeline": done.timeline, **_point_record(done.point)}
        sizes = {"totalKey": done.keys, "totalSize": done.size_bytes}
        restoring = {"bumpRevision": done.bump_revision, "restoreCommand": _restore_command(path, done)}
        printer.table((), (), record | sizes | restoring)
        print(advice, file=sys.stderr)
        return
    print(f"Exported {done.point} of timeline {done.timeline}")
    print(f"Snapshot saved at {path}: {plural(done.keys, 'key')}, {golang.humanize(done.size_bytes)}")
    print(f"\n{advice}")


def _restore_command(path: str, done: "Exported") -> str:
    file = os.path.join(os.curdir, path) if path.startswith("-") else path
    # A fresh token gives the restored cluster new IDs, so that members of the old cluster cannot join it.
    token = f"restored-{done.point.revision + done.bump_revision}"
    flags = f"--bump-revision {done.bump_revision} --mark-compacted --initial-cluster-token {token}"
    return f"raftctl snapshot restore {shlex.quote(file)} {flags}"


@contextlib.contextmanager
def opened_archive(url: str) -> Iterator["Bucket"]:
    """Open an archive, and turn its errors into a Failure until the block ends."""
    from raftkv.backup.archive import ArchiveError, open_bucket

    try:
        yield open_bucket(url)
    except ArchiveError as error:
        raise Failure(str(error)) from error


def make_decoder(identity: str | None) -> "BlockDecoder":
    """Return a decoder with the keys in the file of --identity.

    Raises:
        ArchiveError: the file cannot be read, or holds no valid key.
    """
    from raftkv.backup.archive import BlockDecoder, read_identities

    return BlockDecoder(() if identity is None else read_identities(identity))


@contextlib.contextmanager
def _working() -> Iterator[Callable[[str, int, int], None]]:
    """Yield a progress callback. During the block, signals raise SystemExit, so temporary files are removed."""
    with unwinding_on_signals(), progress_bars() as bars:
        yield lambda stage, done, total: bars.counter(stage, golang.humanize)(done, total)


def _print_notes(notes: Sequence[str]) -> None:
    for note in notes:
        print(f"Note: {note}", file=sys.stderr)


def _print_spans(spans: Sequence["Span"]) -> None:
    for span in spans:
        base_backups = plural(span.base_backups, "base backup")
        print(f"Timeline {span.timeline}: {base_backups}, {golang.humanize(span.size_bytes)}")
        print(f"  from {span.first}\n  to   {span.last}")


def _point_record(point: "RestorePoint") -> dict[str, object]:
    from raftkv.backup.archive import format_time

    return {"revision": point.revision, "time": format_time(point.time_us)}


def _span_record(span: "Span") -> dict[str, object]:
    ends = {"first": _point_record(span.first), "last": _point_record(span.last)}
    return {"timeline": span.timeline, **ends, "baseBackups": span.base_backups, "size": span.size_bytes}
