"""Everything that `raftctl doctor` advises, as a list of remedies.

A finding's advice can only be composed of these. That lets tests/unit/admin/doctor/test_remedies.py demand a test for
each one, which provokes the finding on real members and follows the remedy.
"""

from enum import Enum, unique
from typing import NewType

Advice = NewType("Advice", str)
"""The sentences of one or more remedies."""
_REPLACE = "replace it: remove it, add it again, start it with an empty data directory, and promote it."


@unique
class Remedy(Enum):
    """One thing that an operator can do, or wait for. Its value is a template for `str.format`."""

    # Members and the quorum
    ASK_ALL = "Delete no data. Ask all members, and bring back those that are down or cut off."
    BRING_BACK_QUORUM = "Bring back the other members or the network between them, and delete no data."
    BRING_BACK_DATA = (
        "Waiting does not help, because members without data need a leader to rejoin. If their data still exists, such "
        "as on a volume that is not mounted, restart them with it. Do not use an older copy."
    )
    RESTORE_NEWEST = (
        "Only if a majority is lost for good, restore a new cluster from the most advanced member. Writes that it has "
        "not received are then lost."
    )
    SALVAGE_NEWEST = (
        "Only if a majority is lost for good, stop the most advanced member, salvage its data, and restore a new "
        "cluster from that file. Writes that it has not received are then lost."
    )
    START_ADDED = "Start it with --initial-cluster-state existing."
    REMOVE_ADDED = "If it is not wanted, remove it."
    OPEN_CLIENT_URL = "Check its --advertise-client-urls, its certificate and the firewall."
    NAME_ENDPOINT = "If it has another address that can be reached, add that to --endpoints."
    ASK_LEADER = "Ask the leader, or run this command where all client URLs can be reached."
    RESUME = "Check its machine, and resume or restart the process."
    START_AGAIN = "Read the end of its log, and start it again."
    REPLACE_LOST = f"If it is lost for good, {_REPLACE}"
    REVOKE_AND_REPLACE = (
        "If it is lost for good, remove it, revoke its keys, and write a new folder, with the new machine's address if "
        "that differs. Copy the folders of all members, start it with an empty data directory, and add it "
        "(docs/cluster.md#replace-a-member)."
    )
    REVOKE_REMOVED = "After a removal, revoke that member's keys, and copy the folders of all members."
    REPLACE_DISPLACED = (
        "Do not let it run with that data, which could split the cluster. Salvage any writes that only it has. Once "
        "there is a quorum, move `member` out of its data directory, remove it, and add it again."
    )
    RECONNECT = (
        "Check the network, the firewall and the peer certificates between {urls} and the other peer URLs, in both "
        "directions. It catches up by itself afterwards."
    )
    RESTART = "Check its log, disk and processor load. Restart it if it does not recover."
    FIX_AUDIT_LOG = (
        "Its log has the cause. Check the directory of --audit-log, and its free space. The member serves again as "
        "soon as it can write there."
    )
    STOP_STRANGERS = (
        "Delete nothing yet, because each side may have writes that the other lacks. Decide which history to keep. "
        "Stop the members of the other one, and salvage their data. If the two are meant to be separate clusters, "
        "only correct the endpoints and peer URLs."
    )
    KEEP_OTHER_HISTORY = (
        "Delete nothing yet, because each side may have writes that the other lacks. To keep the side that serves, "
        "save a snapshot of the superseded one, and stop its members."
    )
    KEEP_SUPERSEDED_HISTORY = (
        "To return to the superseded side, save a snapshot of every other side, stop all members of all sides, and "
        "wipe the other sides. Only then remove member/wal/superseded-* on each remaining member, and start those "
        "(docs/runbook.md#return-to-a-superseded-side)."
    )
    CHOOSE_HISTORY = "Decide first which history to keep. Start or resume only the members of that history."
    ADD_STRANGERS = (
        "To reuse one, move `member` out of its data directory, remove it if it is still listed, and add it again."
    )
    PROMOTE = "Promote it once it has caught up."
    FINISH_UPGRADE = "Finish the upgrade."
    CORRECT_ENDPOINTS = "Correct the endpoints of your clients."

    # Repair, rejoin and recovery
    WAIT_FOR_START = "Its log shows the progress."
    FOLLOW_LOG = "Its log says why, and what to do."
    WAIT_FOR_RETURN = (
        "It returns by itself if a majority is healthy. Until then, stop no other member and delete nothing."
    )
    WAIT_FOR_RECOVERY = "It recovers by itself once it has caught up with a leader. Until then, stop no other member."
    START_LEARNERS = "Start {learners}: the election also waits for a learner whose promotion had begun."
    BRING_BACK_VOTERS = "Bring back {voters}, which loses nothing."
    ACCEPT_LOSS = (
        "Only if that is impossible, stop {name}, accept the loss on its machine, and start it again. Acknowledged "
        "writes that the new leader lacks are then gone."
    )
    REMOVE_SILENT = "Once there is a leader, remove {silent} for good."
    WAIT_FOR_REPAIR = "It fetches a store as soon as a majority can confirm one."
    SALVAGE = "A sole member cannot: follow the advice in its log, or stop it and salvage what is intact."
    MOVE_QUARANTINED_STORE = (
        "That store may have had the better data. Inspect it on the member's machine, then move it away."
    )
    DELETE_QUARANTINED_FILES = "After damage, check the health of its disk. The quarantined files may be deleted."

    # Data that differs
    RESTART_TO_REPAIR = "Restart it, so that it compares its state and is repaired."
    REPLACE_UNREPAIRED = f"If that does not help, {_REPLACE}"
    REPLACE_DIFFERING = f"Stop it, keep a copy of its data directory, and {_REPLACE}"
    QUORUM_FIRST = "Keep a copy of its data directory. Bring back the quorum, and then run this command again."
    RESTORE_CHOSEN = (
        "Keep a copy of every data directory, and clear no alarm. Save a snapshot of each member, compare them, and "
        "restore all members from the one that you want to keep."
    )
    HASH_LATER = "Compare them when the cluster can bear the load."
    HASH_AS_ROOT = "Compare them as a user with the role root."

    # Space
    COMPACT = "Find what takes the space. If it is history, compact it."
    DELETE_KEYS = "If it is keys, delete some, and then compact up to the revision of the deletion instead."
    SHRINK_INDEX = "If it is keys or leases, remove some, and then compact up to the current revision instead."
    RAISE_QUOTA = "Otherwise raise --quota-backend-bytes."
    RAISE_MEMORY = "Otherwise raise its memory limit."
    ROLLING_RESTART = (
        "Restart the members one at a time. If it happens again, set PYTHONMALLOC=malloc (docs/sizing.md)."
    )
    END_READER = "Stop that backup, or wait until it ends. The member ends one that has read nothing for 30 s."
    FREE_DISK = "Free space on the file system of its data directory."
    FREE_INODES = "Remove other files from the file system of its data directory, or give it more inodes."
    RAISE_DISK_QUOTA = "Raise the file system's quota for its data directory, or remove other files that count for it."
    WAIT_FOR_DISARM = "The member then clears its alarm."
    DISARM_BY_HAND = "If the alarm was raised by hand, clear it yourself."
    DISARM = "It has room again. Clear the alarm."
    MAKE_ROOM = "Make room on that member, start it, and clear the alarm."
    REMOVE_FULL = "If it is lost for good, remove it before you clear the alarm."
    FREE_MISSING = (
        "Free {mib} MiB or more on the file system of its data directory, or enlarge it. The member then continues by "
        "itself within a minute."
    )
    PLAN_DISK = "Plan for four times the quota plus 1 GiB, which is {size}."
    DEFRAGMENT = "Return the space to the file system. A member of etcd serves no requests meanwhile."
    COMPACT_REGULARLY = (
        "Compact it now, and start the members with --auto-compaction-retention 1h unless a client compacts."
    )

    # Speed
    TRANSFER_LEADERSHIP = "Move the leadership to another member first."
    FASTER_DISK = (
        "Give it an SSD of its own, where a sync takes less than 10 ms. On its machine, iostat shows the load."
    )
    OBSERVE_WRITES = "Look again while clients write."
    WAIT_FOR_CATCH_UP = "After a start it catches up by itself."
    FIND_BOTTLENECK = "Otherwise check its disk, processor and link."
    FASTER_LINK = "Check the network between the peer URLs, and whether the members are overloaded."
    MORE_BANDWIDTH = "Give the link more bandwidth, or write less: the leader sends every write to each member."
    CLOSER_LEADER = (
        "Unless most clients are next to it, move the leadership to {name}. A later election may move it back."
    )
    FIT_TIMERS = (
        "If the distance is intended, restart the members one at a time with --election-timeout {election}, and then "
        "once more with --heartbeat-interval {heartbeat}."
    )
    FIND_ELECTION_CAUSE = (
        "Unless members were restarted, look for a slow disk, a slow link or a starved processor over a longer time."
    )
    RAISE_ELECTION_TIMEOUT = "If there is none, raise --election-timeout on all members."

    # Backups
    OPEN_ARCHIVE = (
        "Read the cause in the log. Every member must be able to reach --backup-url, and to read, write, list and "
        "delete there. The backup then resumes by itself."
    )
    SAVE_SNAPSHOT = "Until then, save a snapshot:"
    SAME_BACKUP_FLAGS = "Give all members the same --backup-… flags, restarting one member at a time. Then verify:"
    RESUME_BACKUP = "Restart the members with --backup-url, one at a time."
    END_BACKUP = "If no backup is wanted, confirm that with --backup-url none."
    SHARE_ARCHIVE = "Give all members the same storage: check the mount, or AWS_ENDPOINT_URL, of each."
    CREATE_ARCHIVE = "Only if the archive or its label is really lost, create it again:"
    MATCH_ARCHIVE = "Restart each of these members with the archive's URL and recipients, which its log names."
    CHANGE_ARCHIVE = (
        "If the change is intended, make it on all members, and run the `raftctl backup init` command in that log."
    )
    REPLACE_OBJECTS = (
        "The leader takes a new base backup if the newest changes need one. Replace each damaged object with an intact "
        "copy, or delete it. See what can be restored:"
    )
    VERIFY_NEWEST = "Wait for the new base backup that the leader takes, and verify that one:"
    ROOM_TO_VERIFY = "If its log asks for disk space or memory, provide that. It tries again by itself."
    VERIFY_ELSEWHERE = "Otherwise set --backup-verify=false, and verify on another machine:"
    VERIFY_REGULARLY = "Verify it once in each check interval, with permission to write the result to the archive:"
    RETIRE_CLUSTER = (
        "Unless the successor is only a drill, move the clients there, stop these members, and keep their data."
    )
    LEAVE_ARCHIVE = "If this cluster is meant to run, give it another --backup-url. See which one has replaced it:"
    OWN_ARCHIVE = "Stop the other cluster, or give it a --backup-url of its own. See which one it is:"
    RESTORE_TIMELINE = (
        "If this cluster has lost that data, stop its members, move `member` out of each data directory, and start "
        "them with --restore-from and --restore-timeline."
    )
    PRUNE_TIMELINE = "If nobody needs it, delete it with `raftctl backup prune URL --timeline ID`. Find its ID:"
    SET_CLOCKS = (
        "Synchronise the clocks of all members. Changes that have a wrong time keep it until they expire, so restore "
        "those by revision."
    )

    # Certificates, and what could not be examined
    RENEW_MEMBER = "Issue a new one and replace the file (docs/tls.md). Members load it without a restart. Verify:"
    RENEW_CLIENT = "Issue a new one and replace the file. Verify:"
    RENEW_CA = "Renew it with the same key, so that the certificates that it has signed stay valid. Verify:"
    RENEW_ALL = "Renew all certificates, and copy the folders of all members and users. Members need no restart."
    ROTATE_CA = "Replace the CAs. After each step, copy the folders of all members and users."
    COPY_FOLDERS = (
        "Copy the current folder to each of these members, or with the Helm chart store its Secrets again. Members "
        "need no restart, and keep their data."
    )
    COPY_CREDENTIALS = "Copy the current folder of this user from the cluster's directory."
    UPDATE_DIRECTORY = (
        "Use the newest copy of the directory. If that is lost, update this one from the members, and then copy the "
        "folders of all members and users."
    )
    REMOVE_REVOKED = "Remove it from the cluster."
    ENABLE_AUTHENTICATION = (
        "If keys are missing too, first check that the members have the right data directories. Otherwise enable "
        "authentication, and repeat `raftctl cluster grant` for each user that the cluster has lost."
    )
    NAME_PEERS = "Restart each member with the common names of all peer certificates in --peer-cert-allowed-cn."
    BYPASS_PROXY = "If a proxy is in the way, give the members' own client URLs as --endpoints."
    ONE_CLIENT_PORT = "If it is etcd, start it without --listen-client-http-urls, which moves /metrics to another port."
    STATUS_AS_ROOT = "Ask as root, because etcd 3.6 reports them to no other user."


def advise(*remedies: Remedy, **values: object) -> Advice:
    """Return the sentences of `remedies`, with `values` in their fields.

    >>> advise(Remedy.BRING_BACK_VOTERS, Remedy.PROMOTE, voters="m1")
    'Bring back m1, which loses nothing. Promote it once it has caught up.'

    Raises:
        KeyError: the value of a field is missing.
    """
    return Advice(" ".join(remedy.value.format(**values) for remedy in remedies))
