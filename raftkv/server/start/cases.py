"""The situations in which a member can start.

A comment between two cases is the condition of those after it. "State" is --initial-cluster-state.
"""

from enum import Enum


class Action(Enum):
    """What a member does next. After all but OPEN and REFUSE, it decides again."""

    OPEN = "run a replica with the data"
    FOUND = "create the data of an initial member of a new cluster"
    JOIN = "take the ID that the cluster lists at this member's URL, and quarantine any old data"
    REPLACE = "ask the leader for a new ID, and quarantine any old data; exit if the old ID keeps responding"
    REPAIR = "fetch the store of another member"
    RESTORE = "found a cluster from a backup, in agreement with all initial members"
    WAIT = "ask the peers again"
    REFUSE = "exit, and leave the data as it is"


class Case(Enum):
    """A situation, and what a member does in it. The first case that applies counts."""

    def __init__(self, action: Action, situation: str) -> None:
        self.action = action
        self.situation = situation

    NOT_ASKED = Action.WAIT, "The decision depends on the peers, which have not been asked yet."

    # With a log and an unused --force-new-cluster, unless a leader lists a member at its URL
    FORCE_DELAYED = Action.WAIT, "A majority runs, and may elect such a leader. This wait is limited."
    FORCE_IMPOSSIBLE = Action.REFUSE, "The store is damaged, or does not match the log."
    FORCED = Action.OPEN, "Otherwise the member continues alone, in a new history."

    # By the directory alone
    CONFLICT = Action.REFUSE, "Its history has conflicted with that of another member."
    LOST = Action.REFUSE, "The log or the votes are lost or rolled back, and --auto-rejoin is not set."
    REMOVED = Action.REFUSE, "The member was removed or replaced, and --auto-rejoin is not set."
    DAMAGED_ALONE = Action.REFUSE, "Only the store is damaged, but there is no other member."
    DAMAGED = Action.REPAIR, "Only the store is damaged, or it differs from that of a majority."
    LOST_WRITES = Action.REFUSE, "The log lacks records that were synced, and there is no other voter."
    WRONG_DIRECTORY = Action.REFUSE, "The data is intact, but the flags have the name and URL of another member."
    INTACT = Action.OPEN, "The data is intact. The --initial-… and --restore-… flags are ignored."
    UNFINISHED_RESTORE = Action.REFUSE, "A restore was interrupted, and --restore-from is no longer set."

    # Without usable data
    LISTENING = Action.WAIT, "With --auto-rejoin or --restore-from, and no peer to ask, it listens for a moment."
    RESTORE_DECIDED = Action.RESTORE, "The initial members have agreed on the restore that it has prepared."

    # Empty and with --restore-from, unless a cluster has a leader or has added the member
    RESTORE_BLOCKED = Action.WAIT, "An initial member is silent, has data, or has other flags."
    RESTORE_READY = Action.RESTORE, "All initial members are empty, and have the same flags."

    # No peer answers for a cluster that the data or the settings point to
    RAN_BEFORE = Action.REFUSE, "Its state is `new`, but it has run before, and --auto-rejoin is not set."
    TOO_FEW_FOUNDERS = Action.WAIT, "Its state is `new`, but an initial member is missing, or has --restore-from."
    ARCHIVED = Action.WAIT, "All initial members are empty, but the --backup-url of one holds a timeline."
    ARCHIVE_NOT_LISTED = Action.WAIT, "All are empty, but one still tries to list its --backup-url, for up to 30 s."
    NEW_CLUSTER = Action.FOUND, "It shows no earlier run, its state is `new`, and all initial members are empty."
    NO_PEERS = Action.REFUSE, "It knows of no peer."
    UNREACHABLE = Action.REFUSE, "No cluster has answered during a limited wait, and --auto-rejoin is not set."
    NO_ANSWER = Action.WAIT, "Otherwise, or if no answer has a member list."

    # Peers answer for such a cluster
    OTHER_TOKEN = Action.WAIT, "It has no history, its state is `new`, and the cluster has another token."
    AMBIGUOUS = Action.WAIT, "Several clusters answer, and it is not clear which one expects this member."
    TOO_OLD = Action.REFUSE, "This release does not support the cluster version."
    TOOK_PART = Action.REFUSE, "It has lost the data of a current member, and --auto-rejoin is not set."
    NO_LEADER = Action.WAIT, "It has lost the data of a current member, but there is no leader."
    REPLACEABLE = Action.REPLACE, "It has lost the data of a current member, and there is a leader."
    OTHER_MEMBERS = Action.REFUSE, "The check of --initial-cluster still fails after a limited wait."
    NOT_ADDED = Action.WAIT, "That check fails, or the cluster has no member at its URL."
    TAKEN = Action.WAIT, "It was removed, and another member has since started at its URL."
    UNCONFIRMED = Action.WAIT, "Too few voters confirm that the member at its URL has never started."
    ADDED = Action.JOIN, "Enough voters confirm it."
