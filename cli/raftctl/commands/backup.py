"""backup init, list, verify, export and prune: the commands for the archive of a continuous backup."""

import contextlib
import os
import secrets
import sys
import time
from collections.abc import Callable, Iterator

import click

from raftctl import golang
from raftctl.failure import BAD_ARGUMENTS, INCOMPLETE, Failure
from raftctl.flags import UINT, CommandGroup, GoType, identity_option, switch
from raftctl.progress import waiting
from raftctl.reading.archives import byte_progress, make_decoder, opened_archive, print_notes
from raftctl.session import session
from raftctl.signals import unwinding_on_signals
from raftkv.admin.wording import plural
from raftkv.protocol.times import parse_time
from raftkv.system import quoting, stdio
from raftkv.system.progress_bars import progress_bars
lazy from raftctl.printers.backup_listing import HEADINGS, Listing, point_record, span_record
lazy from raftkv.backup.archive import BlockEncoder, Exported, Target, export, format_time, verify
lazy from raftkv.backup.archive.labelling import describe_encryption, label_archive
lazy from raftkv.backup.archive.pruning import PrunePlan, Pruning
lazy from raftkv.backup.archive.targets import describe_timeline

# `raftkv.backup.archive` is imported inside the functions, to keep --help and shell completion fast.

_RESTORE_ADVICE = """\
A restore needs no file. Stop all members, move `member` out of each data directory, and start them with:

  {flags}

To restore the file instead, run this for each member, adding its --name, --data-dir, --initial-cluster and
--initial-advertise-peer-urls. `etcdutl snapshot restore` takes the same arguments.

  {command}

All members must use the same command, and only for one restore. For another restore, export again.
The locks, users and passwords of that point return. Kubernetes also needs its encryption keys of that time."""

backup = CommandGroup(
    "backup",
    help="""Manage the archive of a continuous backup.

    URL is the --backup-url of the cluster: file:///PATH or s3://BUCKET/PREFIX. The credentials and the endpoint of S3
    come from the AWS_* variables. These commands need no running member.

    \b
    Example:
      raftctl backup list s3://backups/production
    """,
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
    printer = session().printer("json", "simple")
    with opened_archive(url) as bucket, waiting("writing the label"):
        # An empty value is refused as an invalid key. It may be an unset variable, and must not mean "no encryption".
        encoder = BlockEncoder([key.strip() for keys in recipients for key in keys.split(",")])
        changed = label_archive(bucket, encoder, force=force)
    if changed and force:
        print_notes(["a running leader may use the previous recipients, or none, for another 15 s"])
    encryption = describe_encryption(encoder.recipients)
    if session().form == "json":
        printer.table((), (), {"url": bucket.url, "recipients": encoder.recipients, "changed": changed})
    elif changed:
        print(f"Initialized the archive {bucket.url}: new objects are {encryption}")
        if force:
            print("Running members notice that within 15 s. Restart each with the matching --backup-recipient.")
    else:
        print(f"The archive {bucket.url} already exists, and is {encryption}")


@backup.command("list", arguments="URL")
def list_timelines(url: str) -> None:
    """Print the timelines of an archive, with their clusters and what can be restored.

    Every revision from the start of a span to its end is a restore point. No key is needed, because the backups are not
    read: damage shows only if an object is empty, or if a check has recorded it. Commands without --timeline use the
    default timeline, if there is one. The exit status is 1 if nothing can be restored.

    \b
    Examples:
      raftctl backup list file:///mnt/backup
      raftctl backup list s3://backups/production -w table
    """
    printer = session().printer("json", "simple", "table")
    with opened_archive(url) as bucket, waiting("listing"):
        listing = Listing(bucket)
    print_notes(listing.notes())
    if session().form == "simple":
        for timeline in listing.timelines:
            print(*timeline.lines(), sep="\n")
    else:
        printer.table(HEADINGS, [row for one in listing.timelines for row in one.rows()], listing.record())
    if not any(one.spans for one in listing.timelines):
        raise Failure(f"{bucket.url} holds no usable backup: check the URL, and the log of the cluster's leader")


@backup.command("verify", arguments="URL")
@identity_option
@click.option("--timeline", metavar="ID", help="Timeline to verify, as `raftctl backup list` prints it.")
@switch("--newest", help="Skip everything before the newest base backup.")
def verify_archive(url: str, *, identity: str | None, timeline: str | None, newest: bool) -> None:
    """Replay a timeline in a temporary directory, and compare it with the hashes that the cluster recorded.

    A restore point is verified if its hash matches. Changes after the last hash are only replayed, and the exit status
    is 1 if there is no hash. The result is recorded in the archive: the cluster keeps what was verified, and takes a
    new base backup after damage. $TMPDIR needs about as much free space as a member's data.

    \b
    Examples:
      raftctl backup verify file:///mnt/backup
      raftctl backup verify s3://backups/production --newest --identity backup.key
    """
    printer = session().printer("json", "simple")
    with opened_archive(url) as bucket, _working() as progress:
        done = verify(bucket, make_decoder(identity), timeline=timeline, newest=newest, progress=progress)
    print_notes(done.notes)
    point, last = done.point, done.spans[-1]
    if session().form == "json":
        result = {"timeline": last.timeline, "verified": None if point is None else point_record(point)}
        replayed = [span_record(span) for span in done.spans]
        printer.table((), (), result | {"replayed": replayed, "objects": done.objects, "hashes": done.hashes})
    else:
        print(f"Replayed {plural(done.objects, 'object')} of timeline {last.timeline}")
        for span in done.spans:
            print(f"  from {span.first}", f"  to   {span.last}", sep="\n")
        if point is not None:
            print(f"Verified {point}: {plural(done.hashes, 'hash', 'hashes')} matched")
            if point.revision < last.last.revision:
                print("Later revisions were only replayed, because the archive has no hash of them")
    if point is None:
        raise Failure(
            "nothing is verified: the replay found no damage, but no hash to compare with either. A running cluster "
            "records one soon after each base backup, so try again"
        )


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

    Without --rev and --time, export the newest restore point. A time is resolved exactly, or refused. --timeline is
    required unless one timeline has superseded all the others.

    The snapshot has etcd's format, so raftkv and etcd both restore it.
    FILE is created when it is complete. Until then, its directory also needs space for a member's data.
    If a verification of that part of the archive has failed, FILE is never replaced, and a new one gets exit status 8.

    \b
    Examples:
      raftctl backup export file:///mnt/backup newest.db
      raftctl backup export file:///mnt/backup before.db --rev 41200 --timeline 69a446e0e4d17386
      raftctl backup export file:///mnt/backup before.db --time "10m ago"
      raftctl backup export s3://backups/production before.db --time 2026-03-01T14:05:00Z --identity backup.key
    """
    printer = session().printer("json", "simple")
    if rev is not None and time is not None:
        raise Failure("--rev and --time cannot be used together", BAD_ARGUMENTS)
    if os.path.isdir(path):
        raise Failure(f"{path} is a directory: give the name of the file to create", BAD_ARGUMENTS)
    if os.path.lexists(path) and not force:
        raise Failure(f"{path} exists: choose another name, or replace it with --force")
    target = Target(revision=rev, time_us=time, timeline=timeline)
    with opened_archive(url) as bucket, _working() as progress:
        done = export(bucket, make_decoder(identity), target, path, replace=force, progress=progress)
    print_notes(done.notes)
    if not done.keys:
        print(
            "Warning: the snapshot has no keys. `raftctl backup list` shows the other restore points", file=sys.stderr
        )
    flags = ["--restore-from", url, "--restore-timeline", done.timeline]
    flags += ["--restore-rev", str(done.point.revision)] if time is None else ["--restore-time", format_time(time)]
    flags += ["--restore-identity", identity] if identity else []
    command = _restore_command(path, done)
    advice = _RESTORE_ADVICE.format(flags=quoting.command(*flags), command=command)
    if session().form == "json":
        record = {"file": path, "timeline": done.timeline, **point_record(done.point)}
        sizes = {"totalKey": done.keys, "totalSize": done.size_bytes}
        restoring = {"bumpRevision": done.bump_revision, "restoreCommand": command}
        printer.table((), (), record | sizes | restoring)
        stdio.print_lines(advice, sys.stderr)
    else:
        print(f"Exported {done.point} of timeline {done.timeline}")
        print(f"Snapshot saved at {path}: {plural(done.keys, 'key')}, {golang.humanize(done.size_bytes)}")
        stdio.print_lines(f"\n{advice}")
    if done.suspect:
        sys.stdout.flush()
        raise Failure(f"{path} was written, but may be wrong: run `raftctl backup verify` first", INCOMPLETE)


def _restore_command(path: str, done: Exported) -> str:
    file = os.path.join(os.curdir, path) if path.startswith("-") else path
    # A fresh token keeps this restore apart from an earlier one of the same data.
    flags = ["--initial-cluster-token", f"restored-{secrets.token_hex(8)}"]
    if done.bump_revision:
        flags = ["--bump-revision", str(done.bump_revision), "--mark-compacted", *flags]
    return quoting.command("raftctl", "snapshot", "restore", file, *flags)


@backup.command("prune", arguments="URL")
@click.option(
    "--timeline", "named", multiple=True, metavar="ID", help="Timeline to delete; repeatable.  [default: superseded]"
)
@switch("--dry-run", help="Check and print what would be deleted, and change nothing.")
@switch("--force", help="Delete a named timeline even if it is the last backup, or has replaced one that stays.")
def prune_archive(url: str, *, named: tuple[str, ...], dry_run: bool, force: bool) -> None:
    """Delete old timelines, which no retention covers.

    Without --timeline, delete those that a restore has superseded, if the restored cluster has an intact base backup.
    This includes the changes that the restore has discarded. A timeline that still grows is never deleted. To rule that
    out, the command may watch it for 37 s plus its --backup-interval. It can be repeated after an interruption.

    \b
    Examples:
      raftctl backup prune file:///mnt/backup --dry-run
      raftctl backup prune s3://backups/production --timeline 69a446e0e4d17386
    """
    session().printer("json", "simple")
    if force and not named:
        raise Failure("--force needs --timeline: name the timeline to delete", BAD_ARGUMENTS)
    with opened_archive(url) as bucket, progress_bars() as bars:
        pruning = Pruning(bucket, named, force=force, progress=byte_progress(bars))
        plan, watched = pruning.plan(), 0.0

        def sleep(seconds: float) -> None:
            nonlocal watched
            time.sleep(seconds)
            watched += seconds
            bars.counter("watching", "{} s".format)(round(watched), round(plan.watch_seconds))

        if plan.watch_seconds:
            ids = ", ".join(one.id for one in plan.deleted)
            bars.print(f"Watching for {plan.watch_seconds:.0f} s whether a cluster still writes to {ids}")
        plan = pruning.confirm(plan, sleep)
        if not dry_run:
            pruning.delete(plan)
    print_notes(f"there is no timeline {one}" for one in sorted({*named} - {one.id for one in plan.deleted}))
    _print_pruned(plan, dry_run=dry_run)


def _print_pruned(plan: PrunePlan, *, dry_run: bool) -> None:
    lines = []
    records: dict[str, list[object]] = {"deleted": [], "kept": []}
    verbs = ("Would delete", "Would keep") if dry_run else ("Deleted", "Kept")
    for verb, listed, timelines in zip(verbs, records.values(), (plan.deleted, plan.kept), strict=True):
        for one in timelines:
            sizes = one.sizes.values()
            listed.append({"timeline": one.id, "objects": len(sizes), "size": sum(sizes)})
            lines.append(
                f"{verb} timeline {one.id} ({describe_timeline(one, plan.manifests)}): "
                f"{plural(len(sizes), 'object')}, {golang.humanize(sum(sizes))}"
            )
    if session().form == "json":
        session().printer("json").table((), (), records | {"dryRun": dry_run})
        return
    print(*lines, sep="\n")
    if not plan.deleted:
        print("Nothing to prune: no timeline is superseded by a restorable one. Name any other with --timeline.")


@contextlib.contextmanager
def _working() -> Iterator[Callable[[str, int, int], None]]:
    """Yield a progress callback. During the block, signals raise an exception, so temporary files are removed."""
    with unwinding_on_signals(), progress_bars() as bars:
        yield byte_progress(bars)
