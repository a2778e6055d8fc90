"""The check before each write of a Kubernetes object, which `revert`, `import`, `put -f` and the console share.

raftctl writes past the API server, which trusts what it finds in the store. A command adds all its writes, and then
calls `enforce` before the first one. Values that are no objects break no rule, unless they lie among objects.

Each rule prevents a harm that a test shows with a real API server. An unknown kind is not damage. Outside /registry/,
JSON is an object only if its key has the form of a custom resource's, or if it has a UID and a creationTimestamp. An
owner does not count as gone if its kind is not served, or is built in and has an alpha or beta version.

Some current value must use the encryption key of each written value. For the configuration's first key and for KMS,
any value in the store counts. Any other key, and plain text, must occur in the same resource, if that has encrypted
values. In a store without encrypted values, new objects may use the first key, and `import` without a configuration any
local key. Without a configuration, an empty resource shows nothing. A plain Secret is then refused if any value is
encrypted, and another plain object if all Namespaces are. A value from before KMS keeps its form, but `import` creates
no plain one.
"""

import sys
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import NamedTuple

from raftctl.failure import Failure, warn
from raftctl.golang import name, raw
from raftctl.kubernetes import rules
from raftctl.kubernetes.encryption import ENCRYPTED, Keyring, Provider, is_bound, key_id, label
from raftctl.kubernetes.objects import PROTOBUF, Damaged, Json, outline
from raftctl.kubernetes.places import Place, group, is_built_in, is_prerelease, locate, resource, storage_key
from raftctl.kubernetes.resources import Resource, scan
from raftctl.kubernetes.rules import Problem, Rule
from raftkv import errors
from raftkv.admin.wording import plural
from raftkv.client import Client

_DEFINITIONS = b"apiextensions.k8s.io/customresourcedefinitions/"

type Broken = Iterator[tuple[Rule, str]]
"""The rules that one key breaks, each with the reason."""


class _Facts(NamedTuple):
    """What the rules for other objects need to know about one. The defaults stand for one that cannot be read."""

    uid: object = None
    is_terminating: bool = False
    versions: set[str] | None = None
    served: set[tuple[object, object]] | None = None
    encryption: str = ""
    """The `label` of a value that cannot be decrypted."""


class Check:
    """Collects the problems of a plan, or of stored keys. Its methods raise `ClientError` if a read fails."""

    def __init__(self, client: Client, keyring: Keyring, *, is_revert: bool = False) -> None:
        """`is_revert`: also refuse what Kubernetes would delete again. Real clusters hold such objects for a while."""
        self._client, self._keyring, self._is_revert = client, keyring, is_revert
        self._resource = cache(lambda folder: Resource(client, folder, keyring))
        self._stored = cache(self._read_facts)
        self._has_namespaces = cache(lambda root: any(scan(client, root + b"namespaces/", keys_only=True)))
        self._keys_by_name = cache(self._read_keys)
        self._planned: dict[bytes, _Facts | None] = {}
        """The objects that the plan writes, and None for the keys that it deletes."""
        self._problems: list[Problem] = []
        self._postponed: list[tuple[bytes, Callable[[], Broken]]] = []
        """The rules that depend on the whole plan."""
        self._hidden: dict[bytes, str] = {}
        """A warning for each KMS value whose contents a rule needed."""
        self.unreadable = 0
        """Number of encrypted values whose contents could not be checked."""

    def add(self, key: bytes, value: bytes | None, present: bytes = b"", *, origin: bytes = b"") -> None:
        """Check a write of `rules.stored_form(value)`.

        Args:
            key: the key to write.
            value: the plain or encrypted value; None: the key is deleted.
            present: the value that it replaces.
            origin: the key under which the value was stored, if that is another.
        """
        if value is None:
            self._planned[key] = None
            return
        if not (_may_have_rules(key, value) or (present and _may_have_rules(key, present))):
            return
        plain = self._keyring.decrypt(key, value)
        self._apply(key, self._contents(key, plain, self._keyring.decrypt(key, present)))
        self._apply(key, self._writing(key, value, plain, present))
        if label(plain) and origin and origin != key:
            self._apply(key, _moving(origin, key, plain))

    def add_stored(self, key: bytes, value: bytes) -> None:
        """Check a value that is stored already."""
        plain = self._keyring.decrypt(key, value)
        self._apply(key, self._contents(key, plain, b""))
        if self._keyring.path:
            self._apply(key, self._reading(key, value, plain))
        elif label(value):
            self._apply(key, self._like_the_others(key, value, b""))

    def refuse(self, key: bytes, rule: Rule, reason: str) -> None:
        """Add a problem that only the command can see."""
        self._problems.append(Problem(key, rule, reason))

    def problems(self) -> dict[Rule, list[str]]:
        """Return a line with the key and the reason for each problem, by rule. Call this after the last write."""
        while self._postponed:
            key, broken = self._postponed.pop()
            self._apply(key, broken())
        found: dict[Rule, list[str]] = {}
        for key, rule, reason in sorted(dict.fromkeys(self._problems), key=lambda problem: problem.key):
            printable = reason if reason.isprintable() else name(reason.encode(errors="replace"))
            found.setdefault(rule, []).append(f"{name(key)}: {printable}")
        return found

    def enforce(self, *, force: bool) -> None:
        """Return if the plan may be written. With `force`, only warn about its problems.

        Raises:
            Failure: it has problems, or would store an encrypted value in plain text.
        """
        found = self.problems()
        sys.stdout.flush()
        if found and (not force or Rule.PLAIN_TEXT in found):
            keys = plural(len({problem.key for problem in self._problems}), "key")
            override = "" if Rule.PLAIN_TEXT in found else ", or override the check with --force"
            notes = tuple(line for rule, lines in found.items() for line in (*lines, f"  {rule.value}"))
            raise Failure(
                f"nothing was written, because {keys} would harm Kubernetes: see above{override}", notes=notes
            )
        for line in (line for lines in found.values() for line in lines):
            warn(line)
        for key, reason in sorted(self._hidden.items()):
            warn(f"{name(key)}: {reason}")
        if self.unreadable:
            warn(f"the contents of {plural(self.unreadable, 'encrypted value')} could not be checked")

    def _apply(self, key: bytes, broken: Broken) -> None:
        try:
            for rule, reason in broken:
                self.refuse(key, rule, reason)
        except errors.PermissionDenied:
            # The interrupted scan must not look complete to the next key.
            self._resource.cache_clear()
            self.refuse(key, Rule.ACCESS, "it cannot be checked without reading its resource, namespace and owners")

    # The value itself

    def _contents(self, key: bytes, plain: bytes, present: bytes) -> Broken:
        # Re-encrypting a value restores no old state, so the rules of a revert do not apply.
        is_revert = self._is_revert and plain != present
        if label(plain):
            self.unreadable += 1
            self._planned[key] = _Facts(encryption=label(plain))
            self._postponed += [(key, partial(self._namespace, locate(key)))] if is_revert else []
            return
        try:
            shown = rules.read_object(plain)
        except Damaged as error:
            yield Rule.DAMAGE, f"it is {error}"
            return
        if shown is None:
            if not plain.startswith(PROTOBUF) and self._holds_objects(place := locate(key)):
                yield Rule.DAMAGE, f"it is not a Kubernetes object, unlike the other values in {name(place.folder)}"
            return
        self._planned[key] = facts = _facts(shown)
        if ending := rules.wrong_key(key, shown, plain):
            yield Rule.KEY, f"the key of this {shown['kind']} must end in {ending}"
            return
        place = locate(key, shown)
        if place.has_group and not is_built_in(shown):
            self._postponed.append((key, partial(self._version, place, resource(key, shown), shown["apiVersion"])))
        if facts.versions is not None and (rules.versions(outline(present) or {}) or set()) - facts.versions:
            self._postponed.append((key, partial(self._definition, place, facts.versions)))
        if is_revert:
            if facts.is_terminating:
                yield Rule.DELETION, "this version has a deletionTimestamp"
            self._postponed.append((key, partial(self._namespace, place)))
            self._postponed.append((key, partial(self._owners, place, shown["metadata"].get("ownerReferences") or [])))

    def _holds_objects(self, place: Place) -> bool:
        try:
            # Service registries use /registry too, and have many folders.
            is_store = place.folder.count(b"/") > 2 and self._has_namespaces(place.root)
            return is_store and self._resource(place.folder).holds_objects()
        except errors.PermissionDenied:
            # Nothing shows that these keys are Kubernetes'.
            self._resource.cache_clear()
            return False

    # Encryption

    def _writing(self, key: bytes, value: bytes, plain: bytes, present: bytes) -> Broken:
        """Check the encryption of a write. A file can be stale, so a current value must also use the same key."""
        first = next(iter(rules.providers(self._keyring, key, plain)), None)
        written = rules.stored_form(self._keyring, key, value)
        own, needs_kms = label(written), first is not None and first.kind == "kms"
        if label(present) and not own and (first is None or needs_kms):
            yield Rule.PLAIN_TEXT, f"it is encrypted with {label(present)}, and would be stored in plain text"
        elif self._keyring.path and (unlisted := list(self._reading(key, written, plain))):
            yield from unlisted
        elif own and not self._is_proven(locate(key, outline(plain)), written, first, is_new=not present):
            rule = Rule.KMS if needs_kms or own.startswith("kms ") else Rule.ENCRYPTION
            yield rule, f"it would be encrypted with {own}, but no current value is known to use that key"
        elif needs_kms and not (own or present or self._is_revert):
            yield Rule.KMS, "it would be stored in plain text, although its resource is encrypted with KMS"
        elif not (key_id(written) or (first and first.secret)):
            yield from self._like_the_others(key, written, present)

    def _is_proven(self, place: Place, written: bytes, first: Provider | None, *, is_new: bool) -> bool:
        """Return whether a current value uses the key of an encrypted value, or no value is encrypted yet."""
        own, cipher = label(written), first if first is not None and first.secret else None
        # Read the resource first, because it is smaller. KMS v1 stores no ID, and two local keys can have one name.
        for stored in map(self._resource, (place.folder, place.root)):
            if stored.has(lambda kv: label(kv.value) == own and (not cipher or bool(cipher.decrypt(kv.key, kv.value)))):
                return not own.startswith("kms v1")
        is_copy = not (self._keyring.path or self._is_revert or own.startswith("kms "))
        return is_new and (cipher is not None or is_copy) and not self._resource(place.root).labels()

    def _reading(self, key: bytes, value: bytes, plain: bytes) -> Broken:
        """Check that the configuration lists the provider of a stored value."""
        own, path = label(value), self._keyring.path
        everywhere = [one for listed in self._keyring.resources.values() for one in listed]
        listed = everywhere if own.startswith("kms ") else rules.providers(self._keyring, key, plain)
        if (listed or own) and not any(provider.has_written(value) for provider in listed):
            if label(plain):
                yield Rule.ENCRYPTION, f"it is encrypted with {own}, and {path} cannot decrypt it"
            elif listed == [Provider("identity")]:
                yield Rule.ENCRYPTION, f"it is encrypted with {own}, but the API server reads it only as plain text"
            else:
                yield Rule.ENCRYPTION, f"{path} does not list {own or 'identity'} for its resource"

    def _like_the_others(self, key: bytes, value: bytes, present: bytes) -> Broken:
        """Check that other values of the resource have the same encryption, so that the API server can read it."""
        own, shown = label(value), outline(value)
        if not own and (not (shown and shown["metadata"].get("uid")) or outline(present) is not None):
            return
        place = locate(key, shown)
        folder = place.folder
        if shown and not (self._keyring.path or self._resource(folder).has(bool)):
            # The resource is empty. Clusters encrypt Secrets before anything else, and a wildcard covers Namespaces.
            folder = place.root if shown["kind"] == "Secret" else place.root + b"namespaces/"
        stored = self._resource(folder)
        if not stored.has(lambda kv: label(kv.value) == own and kv.key != key):
            used = stored.labels(except_for=key) or [one for one in [label(present)] if one not in ("", own)]
            if used:
                state = f"encrypted with {own}" if own else "not encrypted"
                yield Rule.ENCRYPTION, f"it is {state}, but the values in {name(folder)} use {', '.join(used)}"

    # Other objects

    def _version(self, place: Place, plural_name: str, api_version: str) -> Broken:
        group_name, _, version = api_version.partition("/")
        definition = self._find(place.root + _DEFINITIONS + raw(full_name := f"{plural_name}.{group_name}"))
        if definition is not None and definition.versions is not None and version not in definition.versions:
            yield Rule.VERSION, f"the definition {full_name} has no version {version}"

    def _definition(self, place: Place, versions: set[str]) -> Broken:
        plural_name, _, group_name = place.name.partition(b".")
        for kv in scan(self._client, b"%b%b/%b/" % (place.root, group_name, plural_name)):
            plain = b"" if kv.key in self._planned else self._keyring.decrypt(kv.key, kv.value)
            if label(plain):
                self._cannot_read(kv.key, label(plain))
            elif (shown := outline(plain)) and (version := str(shown["apiVersion"]).partition("/")[2]) not in versions:
                yield Rule.VERSION, f"it lacks the version {version}, in which {name(kv.key)} is stored"
                return

    def _namespace(self, place: Place) -> Broken:
        found = self._find(b"%bnamespaces/%b" % (place.root, place.namespace)) if place.namespace else _Facts()
        if found is None or found.is_terminating:
            state = "does not exist" if found is None else "is being deleted"
            yield Rule.ORPHAN, f"its namespace {name(place.namespace)} {state}"

    def _owners(self, place: Place, owners: list[Json]) -> Broken:
        # The garbage collector keeps an object as long as one of its owners exists, or cannot be looked up.
        if owners and not any(self._exists(place, owner) or not self._is_served(place, owner) for owner in owners):
            names = ", ".join(f"{owner.get('kind')} {owner.get('name')}" for owner in owners)
            yield Rule.ORPHAN, f"its owner is gone, was replaced or is being deleted: {names}"

    def _is_served(self, place: Place, owner: Json) -> bool:
        if is_built_in(owner):
            return not is_prerelease(owner)
        kind = str(owner.get("kind")), str(owner.get("apiVersion")).rpartition("/")[2]
        named = self._keys_by_name(place.root + _DEFINITIONS).items()
        found = (self._find(keys[0]) for full_name, keys in named if full_name.partition(b".")[2] == raw(group(owner)))
        return any(facts.served is None or kind in facts.served for facts in filter(None, found))

    def _exists(self, place: Place, owner: Json) -> bool:
        root, owner_name = place.root.decode(errors="surrogateescape")[:-1], str(owner.get("name"))
        if is_built_in(owner):
            scopes = ({"name": owner_name, "namespace": one} for one in (place.namespace.decode(errors="replace"), ""))
            keys = [raw(storage_key(owner | {"metadata": metadata}, root)) for metadata in scopes]
        else:
            # Only its definition knows the plural of a custom kind, so try all resources of the group.
            prefix = raw(f"{root}/{group(owner)}/")
            keys = self._keys_by_name(prefix).get(raw(owner_name), [])
        found = filter(None, map(self._find, keys))
        return any(facts.uid in (None, owner.get("uid")) and not facts.is_terminating for facts in found)

    def _find(self, key: bytes) -> _Facts | None:
        """Return the object that a key will hold after the plan, or None if it will be missing."""
        found = self._planned[key] if key in self._planned else self._stored(key)
        if found is not None and found.encryption:
            self._cannot_read(key, found.encryption)
        return found

    def _cannot_read(self, key: bytes, encryption: str) -> None:
        reason = f"the check of other objects needs its contents, but it is encrypted with {encryption}"
        # No file helps with KMS, so a refusal would make --force a habit.
        if encryption.startswith("kms "):
            self._hidden[key] = reason
        else:
            self.refuse(key, Rule.HIDDEN, reason)

    def _read_keys(self, prefix: bytes) -> dict[bytes, list[bytes]]:
        """Return the stored and the planned keys with a prefix, by their last part."""
        found: dict[bytes, list[bytes]] = {}
        for key in (*(kv.key for kv in scan(self._client, prefix, keys_only=True)), *self._planned):
            if key.startswith(prefix):
                found.setdefault(key.rpartition(b"/")[2], []).append(key)
        return found

    def _read_facts(self, key: bytes) -> _Facts | None:
        if (item := self._client.get(key)) is None:
            return None
        shown = outline(plain := self._keyring.decrypt(key, item.value))
        return _Facts(encryption=label(plain)) if shown is None else _facts(shown)


def _may_have_rules(key: bytes, value: bytes) -> bool:
    return value.startswith(ENCRYPTED) or rules.may_be_stored_by_kubernetes(key, value)


def _moving(origin: bytes, key: bytes, value: bytes) -> Broken:
    """Check the move of a value that cannot be decrypted."""
    if not key.endswith(ending := origin[len(locate(origin).root) - 1 :]):
        yield Rule.KEY, f"the key of this encrypted object must end in {name(ending)}"
    if is_bound(value):
        yield Rule.ENCRYPTION, f"{label(value)} binds it to the key {name(origin)}, so it must be encrypted anew"


def _facts(shown: Json) -> _Facts:
    metadata = shown["metadata"]
    is_terminating = bool(metadata.get("deletionTimestamp"))
    return _Facts(metadata.get("uid"), is_terminating, rules.versions(shown), rules.served(shown))
