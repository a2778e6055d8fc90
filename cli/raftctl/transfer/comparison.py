"""Decides what an import does with each key, and describes that."""

import enum
from collections.abc import Iterable, Iterator

from raftctl.failure import Failure, warn
from raftctl.golang import name
from raftctl.kubernetes.rules import is_stale
from raftctl.printers.view import View
from raftctl.revert.diff import diff, listed
from raftctl.revert.plan import Change, is_same
from raftctl.transfer.source import Source
from raftkv.admin.wording import plural
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.system import quoting

LISTED_CONFLICTS = 10
"""Maximum number of keys that an error names."""


class Action(enum.StrEnum):
    """What an import does with a key. The values are the words of the summary."""

    CREATE = "to create"
    OVERWRITE = "to overwrite"
    DELETE = "to delete"
    CONFLICT = "in conflict"
    UNCHANGED = "unchanged"
    KEEP = "kept"
    SKIP = "skipped"
    EXPIRED = "expired"


WRITES = (Action.CREATE, Action.OVERWRITE, Action.DELETE)

type Step = tuple[Action, Change, str]
"""The action for a key, and the reason if a difference is left alone."""


class Comparison:
    """Compares the keys of a source with those of the cluster, and counts the actions.

    Args:
        source: the keys to import.
        view: decrypts and compares the values.
        if_different: the action for a key that exists with another value.
        skip_leased: whether keys that had a lease are left out, and those that have one are not deleted.
        delete_new: whether to delete the keys that the source lacks.
    """

    def __init__(
        self, source: Source, view: View, if_different: Action, *, skip_leased: bool, delete_new: bool
    ) -> None:
        self._source, self._view, self._if_different = source, view, if_different
        self._skip_leased, self._delete_new = skip_leased, delete_new
        self._conflicts: list[bytes] = []
        self._beside = b""
        """The first key to delete that is not in the folder that the prefix names without its slash."""
        self._is_one_folder = bool(source.prefix) and not source.prefix.endswith(b"/")
        """Whether the prefix lacks a slash, and all keys of the source so far continue with one."""
        self.counts = dict.fromkeys(Action, 0)
        self.differs = False
        """Whether a difference remains that the flags do not exclude."""

    def steps(self, pairs: Iterable[Change]) -> Iterator[Step]:
        """Yield the step for each key of the source and, with `delete_new`, of the cluster."""
        for change in pairs:
            key, past, present = change
            if past is not None:
                action, reason = self._for_source(past, present)
                self._is_one_folder = self._is_one_folder and not self._is_beside(key)
            elif self._delete_new and present is not None:
                action, reason = self._for_new(present)
            else:
                continue
            self.counts[action] += 1
            yield action, change, reason

    def describe(self, steps: Iterable[Step]) -> Iterator[str]:
        """Yield the diff of each key that differs, or the reason why it is left alone."""
        source = f"as in {self._source.kind}"
        for action, change, reason in steps:
            if reason:
                yield f"{action} {name(change.key)}: {reason}"
            elif action is not Action.UNCHANGED:
                yield diff(change, self._view, f"{source}, in conflict" if action is Action.CONFLICT else source)

    def summary(self, *, without: Iterable[Action] = ()) -> str:
        """Return the counts in words."""
        return listed({action: count for action, count in self.counts.items() if action not in without})

    def obstacle(self) -> Failure | None:
        """Return why the steps must not be carried out, after the last one."""
        if self._beside and self._is_one_folder:
            folder = self._source.prefix + b"/"
            remedy = f"export a prefix that ends with a slash, or use {quoting.command('--match', folder + b'*')}"
            return Failure(f"{name(self._beside)} would be deleted, although it is not in {name(folder)}: {remedy}")
        if not (count := self.counts[Action.CONFLICT]):
            return None
        notes = [f"{name(key)} exists, and differs from {self._source.kind}" for key in self._conflicts]
        if count > len(notes):
            notes.append(f"and {count - len(notes):,} more")
        remedy = "use --overwrite, --skip-existing or another --dest-prefix"
        return Failure(f"{plural(count, 'key')} would be overwritten: {remedy}", notes=tuple(notes))

    def _for_source(self, kv: KeyValue, present: KeyValue | None) -> tuple[Action, str]:
        lease, is_file = kv.lease, self._source.folder is not None
        if lease and self._skip_leased:
            return Action.SKIP, "it had a lease"
        if present is not None and self._is_unchanged(kv, present, ignore_lease=is_file):
            return Action.UNCHANGED, ""
        if lease and not self._source.ttls[lease]:
            self.differs |= present is not None
            return Action.EXPIRED, "its lease had ended"
        self.differs = True
        if present is None:
            return Action.CREATE, ""
        if is_file and present.lease:
            # It belongs to a running client, and would never expire without its lease.
            warn(f"{name(kv.key)} differs from its file, but is left alone because it has a lease")
            return Action.SKIP, "it has a lease"
        if self._if_different is Action.CONFLICT and len(self._conflicts) < LISTED_CONFLICTS:
            self._conflicts.append(kv.key)
        return self._if_different, "it has another value" if self._if_different is Action.KEEP else ""

    def _is_unchanged(self, kv: KeyValue, present: KeyValue, *, ignore_lease: bool) -> bool:
        keyring = self._view.keyring
        # An imported key has another lease than the exported one, so it matters only whether there is one.
        has_same_lease = ignore_lease or bool(present.lease) == bool(kv.lease)
        if not (has_same_lease and is_same(present, kv, keyring)):
            return False
        return not (keyring.path and is_stale(keyring, present.key, present.value))

    def _for_new(self, present: KeyValue) -> tuple[Action, str]:
        folder, key = self._source.folder, present.key
        # Unlike an export, a folder cannot tell that a key with a lease should not exist.
        if present.lease and (self._skip_leased or folder is not None):
            return Action.SKIP, "it has a lease"
        if folder is not None and folder.has_skipped(key[len(self._source.prefix) :]):
            return Action.SKIP, "its file is skipped"
        self.differs = True
        if self._is_one_folder and not self._beside and self._is_beside(key):
            self._beside = key
        return Action.DELETE, ""

    def _is_beside(self, key: bytes) -> bool:
        return not (key + b"/").startswith(self._source.prefix + b"/")
