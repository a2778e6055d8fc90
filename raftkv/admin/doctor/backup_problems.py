"""The finding for each problem that members report in `raftkv_backup_problem`. Their logs have the details."""

from typing import NamedTuple

from raftkv.admin.doctor.remedies import Remedy
from raftkv.admin.doctor.report import Severity


class Diagnosis(NamedTuple):
    """Problems that have the same remedies, and so make one finding."""

    code: str
    sentences: dict[str, str]
    """A sentence for each kind of problem, causes first. `{members}` stands for those that report it."""
    remedies: tuple[Remedy, ...]
    commands: tuple[str, ...] = ()
    """Templates with the fields `url` and `recipients`."""
    severity: Severity = "warning"


_LIST = "raftctl backup list {url}"
DIAGNOSES = (
    Diagnosis(
        "cluster-replaced",
        {"replaced": "This cluster was replaced by a restore or a forced start, but it still accepts writes."},
        (Remedy.RETIRE_CLUSTER, Remedy.LEAVE_ARCHIVE),
        (_LIST,),
        "critical",
    ),
    Diagnosis(
        "backup-missing",
        {"missing": "The archive is missing on {members}, or has lost its label."},
        (Remedy.SHARE_ARCHIVE, Remedy.CREATE_ARCHIVE),
        ("raftctl backup init {url}{recipients}",),
    ),
    Diagnosis(
        "backup-refused",
        {
            "url": "The --backup-url of {members} is not that of the cluster's archive.",
            "recipients": "Nothing is uploaded by {members}, because --backup-recipient does not match.",
        },
        (Remedy.MATCH_ARCHIVE, Remedy.CHANGE_ARCHIVE),
    ),
    Diagnosis(
        "backup-unshared",
        {"unshared": "The archive of {members} has the same URL as the leader's, but lacks its uploads."},
        (Remedy.SHARE_ARCHIVE,),
    ),
    Diagnosis(
        "backup-failing",
        {
            "unreachable": "{members} cannot read, write, list or delete in the archive.",
            "upload": "{members} cannot upload changes.",
            "maintenance": "{members} cannot list the archive, or cannot upload a base backup.",
            "deletion": "{members} cannot delete objects, so nothing expires and the archive keeps growing.",
            "merge": "{members} cannot merge small objects, so their number keeps growing.",
            "scrub": "{members} cannot read objects back to check their checksums.",
        },
        (Remedy.OPEN_ARCHIVE,),
    ),
    Diagnosis(
        "backup-damaged",
        {"damaged": "Objects of the archive are damaged or lost, so some moments cannot be restored."},
        (Remedy.REPLACE_OBJECTS,),
        (_LIST,),
    ),
    Diagnosis(
        "backup-mismatch",
        {"mismatch": "The last verification of the backup has failed."},
        (Remedy.VERIFY_NEWEST,),
        ("raftctl backup verify {url} --newest",),
    ),
    Diagnosis(
        "backup-cannot-verify",
        {"replay": "{members} could not complete a verification of the backup."},
        (Remedy.ROOM_TO_VERIFY, Remedy.VERIFY_ELSEWHERE),
        ("raftctl backup verify {url}",),
    ),
    Diagnosis(
        "backup-second-writer",
        {"second_writer": "Another cluster writes to this cluster's archive."},
        (Remedy.OWN_ARCHIVE,),
        (_LIST,),
    ),
    Diagnosis(
        "backup-unrelated",
        {"unrelated": "The archive has a history that this cluster does not continue."},
        (Remedy.RESTORE_TIMELINE, Remedy.PRUNE_TIMELINE),
        (_LIST,),
    ),
    Diagnosis(
        "backup-clock",
        {
            "clock": "No majority agrees with the clock of {members}, which dates the archived changes.",
            "future": "The archive has changes that are dated in the future, unless the clock of {members} is behind.",
        },
        (Remedy.SET_CLOCKS,),
    ),
)
"""All diagnoses, causes first."""
