"""revert --deleted: finds the last revision before the deletion of a key or a namespace began.

Kubernetes first marks an object with a deletionTimestamp, and would delete a version with that mark again.
"""

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from typing import NamedTuple

from raftctl.failure import Failure, warn
from raftctl.golang import name
from raftctl.kubernetes.encryption import label
from raftctl.kubernetes.objects import Json, outline
from raftctl.kubernetes.places import locate
from raftctl.printers import write_line
from raftctl.printers.messages import key_value
from raftctl.printers.view import View
from raftctl.revert.plan import Change
from raftctl.revert.sources import Selection
from raftkv.client import Client
from raftkv.pb.kv_pb2 import Event, KeyValue
from raftkv.system import quoting
from raftkv.system.quoting import Operand
lazy from raftctl.reading.changes import Changes

_OLDER_SOURCE = "use --from with an archive or an older snapshot"
OTHER_KEYS = (
    "For other keys, such as the objects of a deleted definition, replace --deleted with --rev and a revision before "
    "the first deletion in `raftctl history PREFIX --prefix --summary`"
)


class Deletion(NamedTuple):
    """What to bring back."""

    selection: Selection
    revision: int
    """The last revision before the deletion began; 0: the newest one of the source, which ends before that."""
    namespace: bytes = b""
    """Key of the Namespace, if its objects come back."""

    def missing(self, changes: Iterable[Change], view: View, *, force: bool) -> Iterator[Change]:
        """Keep the changes that undo the deletion. Print those keys of a namespace that were already being deleted.

        Raises:
            Failure: the encryption of such a key hides whether it was, and `force` is not set.
        """
        for change in changes:
            if not self.namespace:
                yield change
            elif change.past is not None and change.present is None and self._contains(change.past, view):
                instead = _objects(self.namespace) + (f" --rev {self.revision}" if self.revision else "")
                _refuse_hidden(change.past, view, instead, force=force)
                if _is_terminating(change.past, view):
                    write_line(f"skipped {name(change.key)}: its deletion had begun before that of the namespace")
                else:
                    yield change

    def _contains(self, kv: KeyValue, view: View) -> bool:
        folder, _, namespace = self.namespace.rpartition(b"/")
        place = locate(kv.key, _outline(kv, view))
        return kv.key == self.namespace or (place.root + b"namespaces", place.namespace) == (folder, namespace)


def find_key(client: Client, changes: Changes, selection: Selection, view: View, *, force: bool) -> Deletion | None:
    """Return the deletion of one key, or None if it exists and is not being deleted.

    Args:
        changes: the history to search.
        selection: the keys on the command line.
        view: decrypts the values.
        force: only warn if a value cannot be decrypted.

    Raises:
        Failure: no version from before the deletion is retained, or the values cannot be decrypted.
    """
    key = name(selection.key)
    if (item := client.get(selection.key)) is not None:
        if label(view.plain(present := key_value(item)).value):
            _refuse(f"{key} exists, but its encryption hides whether it is being deleted", "--rev", force=force)
        elif not _is_terminating(present, view):
            return None
    if (found := _before_deletion(changes.history(selection.key), view)) is None:
        steps = (
            _raftctl("get", Operand(selection.key), "-w", "yaml"),
            quoting.command("grep", "-vE", "^  deletion(Timestamp|GracePeriodSeconds):"),
            _raftctl("put", Operand(selection.key), "-f", "-"),
        )
        edit = f", or run `{' | '.join(steps)}`" if item else ""
        raise Failure(f"no version of {key} from before a deletion is retained: {_OLDER_SOURCE}{edit}")
    kv, revision = found
    earlier = f"If it had a finalizer, choose an earlier revision from `{_raftctl('history', Operand(selection.key))}`"
    _refuse_hidden(kv, view, f"--rev {revision or kv.mod_revision}. {earlier}", force=force)
    return Deletion(selection, revision)


def find_namespace(client: Client, changes: Changes, selection: Selection, view: View, *, force: bool) -> Deletion:
    """Return the deletion of the one Namespace that the globs select.

    It may exist again, because an earlier run was interrupted or someone has created it anew.

    Args:
        changes: the history to search.
        selection: the keys on the command line.
        view: decrypts the values.
        force: only warn if a value cannot be decrypted.

    Raises:
        Failure: they select no deleted Namespace whose history is retained, or several, or it cannot be decrypted.
    """

    def is_wanted(key: bytes) -> bool:
        return key.rpartition(b"/")[0].endswith(b"/namespaces") and selection.contains(key)

    deleted: dict[bytes, tuple[KeyValue, int]] = {}
    for key, events in changes.histories(selection.key, is_wanted).items():
        item = client.get(key)
        earlier = (event for event in events if item is None or event.kv.create_revision != item.create_revision)
        if found := _before_deletion(earlier, view):
            kv, _ = found
            if label(view.plain(kv).value) or (_outline(kv, view) or {}).get("kind") == "Namespace":
                deleted[key] = found
    if len(deleted) > 1:
        names = ", ".join(sorted(name(key.rpartition(b"/")[2]) for key in deleted))
        raise Failure(f"--match selects several deleted Namespaces ({names}): select one")
    if not deleted:
        raise Failure(
            "--match selects no deleted Namespace: give its key, as in --match /registry/namespaces/shop. If it is "
            f"still terminating, wait until it is gone. If its history is compacted, {_OLDER_SOURCE}. {OTHER_KEYS}"
        )
    ((key, (kv, revision)),) = deleted.items()
    history = _raftctl("history", Operand(key))
    instead = f"{_objects(key)} --rev N. Find the last revision before the deletion in `{history}`"
    _refuse_hidden(kv, view, instead, force=force)
    # Only globs that do not select the Namespace narrow its objects down.
    is_narrowed = not all(fnmatchcase(key, glob) for glob in selection.globs)
    return Deletion(selection if is_narrowed else selection._replace(globs=()), revision, key)


def _before_deletion(events: Iterable[Event], view: View) -> tuple[KeyValue, int] | None:
    """Return the newest version that is not being deleted, and the last revision that had it; 0: it is the newest."""
    revision = 0
    for event in events:
        if event.type == Event.PUT and not _is_terminating(event.kv, view):
            return event.kv, revision
        revision = event.kv.mod_revision - 1
    return None


def _objects(namespace: bytes) -> str:
    place = locate(namespace)
    return quoting.command("--match", b"%b*/%b/*" % (place.root, place.name))


def _raftctl(*words: str | Operand) -> str:
    return quoting.command("raftctl", *words)


def _refuse_hidden(kv: KeyValue, view: View, instead: str, *, force: bool) -> None:
    if used := label(view.plain(kv).value):
        problem = f"the encryption of {name(kv.key)} hides whether its deletion had begun at revision {kv.mod_revision}"
        # No file helps with KMS, and a first version has the mark only if an import or a forced revert wrote it.
        _refuse(problem, instead, force=force or (used.startswith("kms ") and kv.version == 1))


def _refuse(problem: str, instead: str, *, force: bool) -> None:
    if not force:
        remedy = "give an --encryption-config with its key. If the cluster uses KMS, replace --deleted with"
        raise Failure(f"{problem}: {remedy} {instead}")
    warn(problem)


def _is_terminating(kv: KeyValue, view: View) -> bool:
    shown = _outline(kv, view)
    return shown is not None and bool(shown["metadata"].get("deletionTimestamp"))


def _outline(kv: KeyValue, view: View) -> Json | None:
    return outline(view.plain(kv).value)
