"""What the API server expects of a stored value, and the remedy if a value breaks such a rule. Without I/O."""

import enum
import json
from typing import NamedTuple, cast

from raftctl.kubernetes.compression import FRAME
from raftctl.kubernetes.encode import check_metadata
from raftctl.kubernetes.encryption import Keyring, Provider, label, may_be_object
from raftctl.kubernetes.objects import PROTOBUF, Damaged, Json, NotAnObject, decode, outline
from raftctl.kubernetes.places import ROOT, group, is_built_in, locate, resource, storage_key
from raftkv.system import quoting
from raftkv.system.quoting import Operand

_ROOT_FOLDER = f"{ROOT}/".encode()


class Rule(enum.Enum):
    """A rule, and the remedy for breaking it."""

    KEY = (
        "The API server identifies an object by the name inside it, so deleting a copy would delete the original's "
        "dependents. Copy objects with `raftctl get KEY -w manifest | kubectl apply -n NAMESPACE -f -`."
    )
    DAMAGE = (
        "The API server fails to list the resource, or drops the whole field. Correct the value, or use an intact "
        "version from `raftctl history KEY`."
    )
    ENCRYPTION = (
        "One value that the API server cannot decrypt stops all lists and watches of its resource. Give its "
        "--encryption-config. If the value has an old key, add that after the current one; with KMS, add it on the "
        "API server too. If no value has the current key yet, write one with kubectl."
    )
    HIDDEN = "Give an --encryption-config with that key."
    PLAIN_TEXT = "Give --encryption-config. If the cluster uses KMS, use kubectl. --force does not override this."
    KMS = (
        "raftctl never calls KMS, and one unreadable value stops all lists of its resource. Make sure that the API "
        "server or its plugin still has each key. Writing an object with kubectl encrypts it with the current one."
    )
    VERSION = (
        "One object of an unknown version stops all lists of its resource. Keep that version in the "
        "CustomResourceDefinition, or add it with `served: false`. Or correct the object's apiVersion with "
        "`raftctl put -f FILE --force`."
    )
    LOSS = "Use kubectl if you can. Otherwise `raftctl put -f FILE --force` writes the object as the file has it."
    DELETION = "Kubernetes would delete it again. Go back to before its deletion began, with `revert --deleted`."
    ORPHAN = "Kubernetes would delete it again, or could not change it. Bring back its namespace and its owner first."
    FINALIZER = "Only the API server completes a deletion. Use the kubectl command instead."
    ACCESS = "Use a user that may read these keys."


class Problem(NamedTuple):
    """A key that breaks a rule."""

    key: bytes
    rule: Rule
    reason: str


def read_object(plain: bytes) -> Json | None:
    """Return the object in a value, or its `outline` if the kind is unknown. None for any other value.

    Raises:
        Damaged: the value is damaged, or its metadata has wrong types.
    """
    try:
        found = decode(plain) if may_be_object(plain) else None
    except Damaged:
        raise
    except NotAnObject:
        return outline(plain)
    match found:
        case {"apiVersion": str(), "kind": str(), "metadata": metadata} if metadata is not None:
            try:
                if not plain.startswith(PROTOBUF):
                    check_metadata(metadata)
            except ValueError as error:
                raise Damaged(f"an object with wrong types: {error}") from error
            return cast(Json, found)
    return None


def may_be_stored_by_kubernetes(key: bytes, plain: bytes) -> bool:
    """Return False for the JSON and CBOR of other programs, which may look like objects, such as a saved manifest."""
    if key.startswith(_ROOT_FOLDER) or plain.startswith((PROTOBUF, FRAME)):
        return True
    # The searches spare most keys of other programs the parsing.
    if b"." in key and locate(key).has_group:
        return True
    if b"creationTimestamp" not in plain:
        return False
    metadata = (outline(plain) or {}).get("metadata", {})
    return bool(metadata.get("uid") and metadata.get("creationTimestamp"))


def wrong_key(key: bytes, shown: Json, plain: bytes) -> str | None:
    """Return the end that the key of an object should have, if it has another. Internal values lack a name or a UID."""
    name, namespace, uid = map(shown["metadata"].get, ("name", "namespace", "uid"))
    if not (name and uid):
        return None
    ending = f"/{namespace}/{name}" if namespace else f"/{name}"
    if is_built_in(shown):
        ending = storage_key(shown, "")
    # Other API servers store their kinds as protobuf, in folders of their own choice.
    elif "." in group(shown) and not plain.startswith(PROTOBUF):
        ending = f"/{group(shown)}/{resource(key, shown)}{ending}"
    return None if key.endswith(ending.encode(errors="replace")) else ending


def providers(keyring: Keyring, key: bytes, plain: bytes) -> list[Provider]:
    """Return the providers of the resource of a value; none if it is no object, or the keyring does not mention it."""
    if (shown := outline(plain) if keyring.path else None) is None:
        return []
    # The API server keeps its internal values plain, such as the bitmap of node ports, even if it encrypts `*.*`.
    metadata = shown["metadata"]
    is_object = metadata.get("uid") or (metadata.get("namespace") and may_be_stored_by_kubernetes(key, plain))
    return keyring.providers(resource(key, shown), group(shown)) if is_object else [Provider("identity")]


def is_stale(keyring: Keyring, key: bytes, value: bytes) -> bool:
    """Return whether the first provider of its resource has not written a stored value. False where KMS is involved."""
    listed = providers(keyring, key, keyring.decrypt(key, value))
    if not keyring.path or label(value).startswith("kms ") or (listed and listed[0].kind == "kms"):
        return False
    # Two keys can have the same name.
    return listed[0].decrypt(key, value) is None if listed and listed[0].secret else bool(label(value))


def stored_form(keyring: Keyring, key: bytes, value: bytes) -> bytes:
    """Return a plain or encrypted value as the API server would store it, or unchanged if the keyring cannot say."""
    plain = keyring.decrypt(key, value)
    listed = [] if label(plain) else providers(keyring, key, plain)
    return listed[0].encrypt(key, plain) if listed and listed[0].kind != "kms" else value


def versions(shown: Json) -> set[str] | None:
    """Return the versions of a CustomResourceDefinition; None for any other object."""
    match shown:
        case {"kind": "CustomResourceDefinition", "spec": {"versions": list(listed)}}:
            return {str(one.get("name")) for one in listed if isinstance(one, dict)}
    return None


def served(shown: Json) -> set[tuple[object, object]] | None:
    """Return the kind and each version that a CustomResourceDefinition serves; None for any other object."""
    match shown:
        case {"kind": "CustomResourceDefinition", "spec": {"names": {"kind": str(kind)}, "versions": list(listed)}}:
            return {(kind, str(one.get("name"))) for one in listed if isinstance(one, dict) and one.get("served")}
    return None


def finalizing_command(before: Json, after: Json) -> str | None:
    """Return the command that should replace an edit, if that removes the last finalizer of a terminating object."""
    if not after["metadata"].get("deletionTimestamp") or any(_finalizers(after)):
        return None
    (of_metadata, of_spec), metadata = _finalizers(before), before["metadata"]
    name, commands = str(metadata.get("name")), []
    if of_metadata:
        resource = f"{before['kind'].lower()}.{group(before)}".removesuffix(".")
        where = ["-n", str(metadata["namespace"])] if metadata.get("namespace") else []
        patch = ("--type=merge", "-p", '{"metadata":{"finalizers":null}}')
        commands.append(quoting.command("kubectl", "patch", Operand(resource), Operand(name), *where, *patch))
    if of_spec:
        body = json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}, separators=(",", ":"))
        replace = quoting.command("kubectl", "replace", "--raw", f"/api/v1/namespaces/{name}/finalize", "-f", "-")
        commands.append(f"{quoting.command('echo', body)} | {replace}")
    return " && ".join(commands) or None


def _finalizers(shown: Json) -> tuple[object, object]:
    """Return the finalizers in the metadata, and those in the spec of a Namespace."""
    spec = shown.get("spec") or {} if (shown["apiVersion"], shown["kind"]) == ("v1", "Namespace") else {}
    return shown["metadata"].get("finalizers"), spec.get("finalizers")
