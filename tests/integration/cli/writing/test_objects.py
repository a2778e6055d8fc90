"""The check of Kubernetes objects, their encryption and `revert --deleted`.

tests/interop/kubernetes/test_harm.py shows with an API server why each rule exists.

Guarantees: runs-kubernetes.
"""

import base64
import json
import re
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
import yaml

from raftctl.kubernetes.encryption import label, read_keyring
from raftctl.kubernetes.objects import decode
from raftctl.kubernetes.resources import scan
from raftctl.kubernetes.rules import Rule
from raftkv.admin.browse.history import History
from raftkv.client import Client
from raftkv.client._core.paging import Pages
from tests.integration.cli.keys import ALSO_ON_ETCD
from tests.support.builders.registry import GONE, definition, message, provider, secret, stored, write_configuration
from tests.support.builders.sample_registry import SAMPLE
from tests.support.programs import in_process
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result

SHOP, DEFINITION = (
    "/registry/namespaces/shop",
    "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com",
)
WIDGET, LOGIN, MAP = (
    "/registry/example.com/widgets/shop/w",
    "/registry/secrets/shop/login",
    "/registry/configmaps/shop/",
)


class Store:
    """A store that has only the namespace shop."""

    def __init__(self, endpoint: str, client: Client, directory: Path) -> None:
        self.endpoint, self.client, self.directory = endpoint, client, directory
        self.put = client.put
        client.delete(prefix="")
        client.admin.compact(client.put("start", ""))
        client.put(SHOP, stored("Namespace", "shop"))

    def run(self, line: str, stdin: bytes = b"") -> Result:
        return in_process.raftctl("--endpoints", self.endpoint, *LONG_TIMEOUTS, *line.split(), stdin=stdin)

    def output(self, line: str, stdin: bytes = b"") -> str:
        done = self.run(line, stdin)
        assert done.status == 0, done.stderr
        return done.stdout.decode()

    def refusal(self, line: str, stdin: bytes = b"") -> str:
        """Check that a command fails and writes nothing, and return its errors."""
        before = self.client.range("none").revision
        done = self.run(line, stdin)
        assert (done.status, self.client.range("none").revision) == (1, before), done
        return done.stderr

    def value(self, key: str) -> bytes | None:
        return (item := self.client.get(key)) and item.value

    def config(self, *providers: dict[str, object], resource: str = "secrets") -> str:
        path = self.directory / f"config{len(list(self.directory.iterdir()))}"
        return f"--encryption-config {write_configuration(path, *providers, resource=resource)}"

    def put_secret(self, key: str, kind: str, name: str, **data: str) -> int:
        encoded = {entry: base64.b64encode(text.encode()).decode() for entry, text in data.items()}
        plain = stored("Secret", "/".join(key.split("/")[-2:]), body={"data": encoded})
        (cipher,) = read_keyring(Path(self.config(provider(kind, name)).split()[1])).providers("secrets", "")
        return self.put(key, cipher.encrypt(key.encode(), plain))

    def codes(self, flags: str = "") -> dict[str, list[str]]:
        findings = json.loads(self.run(f"doctor --objects /registry/ -w json {flags}").stdout)["findings"]
        return {one["code"]: [line.partition(":")[0] for line in one["evidence"]] for one in findings}


@pytest.fixture
def store(live: str, tmp_path: Path) -> Iterator[Store]:
    with Client(live, timeout=CALL_SECONDS) as client:
        yield Store(live, client, tmp_path)


def widget(version: str = "v1", **metadata: object) -> bytes:
    return stored("Widget", "shop/w", f"example.com/{version}", **metadata)


def kms(key_id: str, text: str = "x") -> bytes:
    return b"k8s:enc:kms:v2:vault:" + message(text.encode(), key_id.encode(), b"seed")


KMS = {"kms": {"name": "vault", "apiVersion": "v2"}}


def owned(path: str, *owners: tuple[str, str, str]) -> bytes:
    references = [
        {"apiVersion": version, "kind": kind, "name": uid.split("/")[-1], "uid": uid} for version, kind, uid in owners
    ]
    return stored("ConfigMap", path, ownerReferences=references)


@pytest.mark.parametrize(
    ("key", "value", "reason", "code"),
    [
        (MAP + "copy", stored("ConfigMap", "shop/a"), "must end in /configmaps/shop/a", "object-key"),
        ("/registry/configmaps/b/shop/a", stored("ConfigMap", "shop/a"), "must end in /configmaps/", "object-key"),
        ("/registry/roles/shop/a", stored("ConfigMap", "shop/a"), "must end in /configmaps/", "object-key"),
        ("/registry/example.com/widgets/b/shop/w", widget(), "must end in /example.com/widgets/shop/w", "object-key"),
        (MAP + "b", b"k8s\0\x0a\xff", "damaged", "object-damaged"),
        (MAP + "b", b"k9s\0", "unlike the other values in /registry/configmaps/", "object-damaged"),
        (WIDGET, widget()[:-9], "damaged", "object-damaged"),
        (WIDGET, widget(labels={"tier": 2}), "metadata.labels.tier: 2 is not a string", "object-damaged"),
        (WIDGET, widget("v0"), "has no version v0", "object-version"),
        (LOGIN, b"k8s:enc:aescbc:v1:old:x", "encrypted with aescbc v1 old, but", "object-encryption"),
    ],
)
def test_a_broken_rule_stops_the_whole_plan(store: Store, key: str, value: bytes, reason: str, code: str) -> None:
    store.put(DEFINITION, definition("v1"))
    store.put(MAP + "a", stored("ConfigMap", "shop/a"))
    for name in "xy":
        store.put(f"/registry/secrets/shop/{name}", b"k8s:enc:aescbc:v1:new:x")
    store.put("/registry/a", "harmless")
    then = store.put(key, value)
    assert store.codes() == {code: [key]}
    export = store.output("export /registry/").encode()
    store.client.delete("/registry/a")
    store.client.delete(key)
    assert store.codes() == {}
    for line in (f"revert /registry/ --prefix --rev {then} --yes", "import", "import --dry-run"):
        first, remedy, error = store.refusal(f"{line} --max-txn-ops 1", export).splitlines()
        assert (first.startswith(f"{key}: "), reason in first, remedy[:2], "--force" in error) == (
            True,
            True,
            "  ",
            True,
        )
    forced = store.run("import --force", export)
    assert (forced.status, f"Warning: {key}: " in forced.stderr, store.value(key)) == (0, True, value)


def test_an_object_that_the_user_cannot_check_is_refused(store: Store) -> None:
    store.put(DEFINITION, definition("v1"))
    store.put(WIDGET, widget())
    export = store.output(f"export {WIDGET}").encode()
    store.client.delete(WIDGET)
    for line in (
        "user add root:s3cret",
        "user add ann:s3cret",
        "role add widgets",
        "role grant-permission widgets readwrite /registry/example.com/ --prefix",
        "user grant-role ann widgets",
        "auth enable",
    ):
        store.output(line)
    doctor = "doctor --objects /registry/example.com/ -w json --user"
    try:
        refused = store.run("import --user ann:s3cret", export)
        assert refused.status == 1
        assert refused.stderr.startswith(f"{WIDGET}: it cannot be checked without reading")
        assert Rule.ACCESS.value in refused.stderr
        assert "Imported 1 key" in store.output("import --force --user ann:s3cret", export)
        (found,) = json.loads(store.run(f"{doctor} ann:s3cret").stdout)["findings"]
        assert (found["code"], found["severity"], found["advice"]) == ("object-unchecked", "warning", Rule.ACCESS.value)
        assert json.loads(store.output(f"{doctor} root:s3cret"))["findings"] == []
    finally:
        store.output("auth disable --user root:s3cret")


def test_the_remedies_of_the_doctor_repair_the_objects(store: Store) -> None:
    intact = store.put(MAP + "a", stored("ConfigMap", "shop/a"))
    store.put(MAP + "a", b"k8s\0\x0a\xff")
    store.put(DEFINITION, definition("v2"))
    store.put(WIDGET, widget())
    store.put_secret(LOGIN, "aescbc", "old", a="1")
    report = store.run(f"doctor --objects /registry/ -w json {store.config(provider('aescbc', 'new'))}")
    assert {one["code"]: one["advice"] for one in json.loads(report.stdout)["findings"]} == {
        "object-damaged": Rule.DAMAGE.value,
        "object-version": Rule.VERSION.value,
        "object-encryption": Rule.ENCRYPTION.value,
    }
    assert f"revision {intact}\n" in store.output(f"history {MAP}a")
    store.output(f"revert {MAP}a --rev {intact} -y")
    store.put(DEFINITION, definition("v1", "v2"))
    assert store.codes(store.config(provider("aescbc", "new", "old"))) == {}


def test_a_paused_scan_survives_deletions_and_a_compaction(store: Store) -> None:
    keys = [f"{MAP}{number:03}".encode() for number in range(Pages.FIRST_KEYS + 2)]
    for key in keys:
        store.put(key, "")
    found = scan(store.client, MAP.encode())
    next(found)
    store.client.delete(keys.pop())
    store.client.admin.compact(store.put("other", ""))
    assert [kv.key for kv in found] == keys[1:]


def test_other_values_and_internal_objects_break_no_rule(store: Store) -> None:
    for key, value in {
        "/registry/hello": b"world",
        "/registry/app/a/b": b'{"broken',
        "/registry/ranges/serviceips": stored("RangeAllocation", "x", uid=None),
        "/registry/things/shop/t": b"k8s\0\n\x0b\n\x02v1\x12\x05Thing",
        "/registry/example.org/gadgets/g": stored("Gadget", "g", "example.org/v9", newField=1),
    }.items():
        then = store.put(key, value)
    assert store.codes() == {}
    store.client.delete(prefix="/registry/")
    assert "Reverted 6 keys" in store.output(f"revert /registry/ --prefix --rev {then} --yes")


def test_json_of_other_programs_breaks_no_rule(store: Store) -> None:
    store.put("/app/templates/web.json", stored("Deployment", "prod/web", "apps/v1", uid=None))
    store.put("/app/template", '{"apiVersion":"v1","kind":"Thing","size":{{ size }}}')
    then = store.put("/app/items/7", stored("Item", "Blue shoes", "acme/v1", labels="none"))
    assert "Imported 3 keys" in store.output("import --dest-prefix /staging/", store.output("export /app/").encode())
    store.client.delete(prefix="/app/")
    assert "Reverted 3 keys" in store.output(f"revert /app/ --prefix --rev {then} --yes")


def test_a_real_registry_can_move_but_its_objects_cannot(store: Store) -> None:
    assert "Imported 207 keys" in store.output(f"import {SAMPLE} --dest-prefix /clusters/a/")
    assert store.run("doctor --objects /clusters/").status == 0
    export = store.output("export /clusters/a/deployments/shop/").encode()
    refusal = store.refusal("import --dest-prefix /clusters/a/deployments/stage/", export)
    assert "/stage/web: the key of this Deployment must end in /deployments/shop/web" in refusal
    assert "-w manifest" in refusal
    assert "must end in /deployments/shop/web" in store.refusal("import --dest-prefix /elsewhere/", export)


def test_a_definition_in_the_plan_counts_instead_of_the_stored_one(store: Store) -> None:
    store.put(DEFINITION, definition("v1"))
    then = store.put(WIDGET, widget())
    store.put(DEFINITION, definition("v2"))
    store.put(WIDGET, widget("v2"))
    assert "has no version v1" in store.refusal(f"revert {WIDGET} --rev {then} -y")
    assert f"lacks the version v2, in which {WIDGET} is stored" in store.refusal(f"revert {DEFINITION} --rev {then} -y")
    assert "Reverted 2 keys" in store.output(f"revert /registry/ --prefix --rev {then} -y")


def test_only_revert_refuses_what_kubernetes_would_delete_again(store: Store) -> None:
    deployment, custom, node = (
        ("apps/v1", "Deployment", "shop/d"),
        ("example.com/v1", "Mouse", "shop/m"),
        ("v1", "Node", "n"),
    )
    store.put("/registry/deployments/shop/d", stored("Deployment", "shop/d", "apps/v1", uid="recreated"))
    store.put("/registry/example.com/mice/shop/m", stored("Mouse", "shop/m", "example.com/v1"))
    store.put("/registry/minions/n", stored("Node", "n"))
    store.put(MAP + "custom", owned("shop/custom", custom))
    store.put(MAP + "either", owned("shop/either", deployment, node))
    store.put(MAP + "marked", stored("ConfigMap", "shop/marked", deletionTimestamp=GONE))
    store.put(MAP + "orphan", owned("shop/orphan", deployment))
    then = store.put("/registry/configmaps/gone/a", stored("ConfigMap", "gone/a"))
    export = store.output("export /registry/").encode()
    store.client.delete(prefix="/registry/configmaps/")
    for _ in ("the owners are stored", "they are planned"):
        refusal = store.refusal(f"revert /registry/ --prefix --rev {then} --yes")
        assert sorted(re.findall("^/registry/configmaps/(.*)", refusal, re.MULTILINE)) == [
            "gone/a: its namespace gone does not exist",
            "shop/marked: this version has a deletionTimestamp",
            "shop/orphan: its owner is gone, was replaced or is being deleted: Deployment d",
        ]
        store.client.delete(prefix="/registry/")
    store.output("import", export)
    assert store.codes() == {}


@ALSO_ON_ETCD
def test_a_deleted_key_comes_back_from_before_its_deletion_began(store: Store) -> None:
    intact = stored("ConfigMap", "shop/a", labels={"v": "2"})
    for value in (stored("ConfigMap", "shop/a"), intact, stored("ConfigMap", "shop/a", deletionTimestamp=GONE)):
        store.put(MAP + "a", value)
    store.client.admin.save_snapshot(file := store.directory / "db")
    for step in ("terminating", "deleted", "compacted"):
        if step == "compacted":
            store.client.admin.compact(store.put("other", ""))
            assert "use --from" in store.refusal(f"revert {MAP}a --deleted -y")
        store.output(f"revert {MAP}a --deleted -y" + f" --from {file}" * (step == "compacted"))
        assert store.value(MAP + "a") == intact
        assert "Nothing to revert" in store.output(f"revert {MAP}a --deleted -y")
        store.client.delete(MAP + "a")


@pytest.mark.parametrize("source", ["cluster", "file during the deletion", "file before it"])
def test_a_deleted_namespace_comes_back_as_it_was_when_it_was_marked(store: Store, source: str) -> None:
    file = store.directory / "db"
    for name in ("shop2", "shop3"):
        store.put(f"/registry/namespaces/{name}", stored("Namespace", name))
    for path in ("shop/a", "shop/b", "shop/earlier", "shop2/shop", "shop2/a"):
        store.put(f"/registry/configmaps/{path}", stored("ConfigMap", path))
    store.put(WIDGET, widget())
    store.put(MAP + "marked", stored("ConfigMap", "shop/marked", deletionTimestamp=GONE))
    store.client.delete(MAP + "earlier")
    if source == "file before it":
        store.client.admin.save_snapshot(file)
    store.put(SHOP, stored("Namespace", "shop", deletionTimestamp=GONE))
    store.put(MAP + "a", stored("ConfigMap", "shop/a", deletionTimestamp=GONE))
    if source == "file during the deletion":
        store.client.admin.save_snapshot(file)
    revert = f"revert /registry/ --prefix --deleted -y {'' if source == 'cluster' else f'--from {file}'} --match"
    assert "wait until it is gone" in store.refusal(f"{revert} {SHOP}")
    for prefix in ("/registry/configmaps/", WIDGET, SHOP + "3"):
        store.client.delete(prefix=prefix)
    store.client.delete(SHOP)
    assert "several deleted Namespaces (shop, shop3)" in store.refusal(f"{revert} {SHOP}*")
    assert "Reverted 2 keys" in store.output(f"{revert} {SHOP} --match */b")
    store.put(MAP + "b", "changed since")
    printed = store.output(f"{revert} {SHOP}")
    assert f"skipped {MAP}marked: its deletion had begun" in printed
    assert {item.key: item.value for item in store.client.scan(prefix="/registry/")} == {
        SHOP: stored("Namespace", "shop"),
        SHOP + "2": stored("Namespace", "shop2"),
        MAP + "a": stored("ConfigMap", "shop/a"),
        MAP + "b": b"changed since",
        WIDGET: widget(),
    }


@pytest.mark.parametrize(
    ("line", "status"),
    [
        (f"history {MAP}a", 0),
        (f"revert {MAP}a --deleted --dry-run --force", 0),
        (f"revert {MAP}missing --deleted --dry-run", 1),
        (f"revert /registry/ --prefix --match {SHOP} --deleted --dry-run", 0),
    ],
)
def test_an_unconfirmed_search_for_deletions_gets_one_warning(store: Store, line: str, status: int) -> None:
    """An old etcd confirms no search here, except that of the Namespace's own history, which comes last."""

    def replay(self, *arguments, real=History.replay, **flags):
        self.confirmed = self._key == SHOP.encode()
        return real(self, *arguments, **flags)

    store.put(MAP + "a", stored("ConfigMap", "shop/a"))
    store.client.delete(prefix="/registry/")
    with mock.patch.object(History, "replay", replay):
        done = store.run(line)
    assert (done.status, done.stderr.count("Warning: the server did not confirm")) == (status, 1), done
    assert "did not confirm" not in store.run(line).stderr


@ALSO_ON_ETCD
def test_the_summary_and_the_headings_name_the_managers(store: Store) -> None:
    def write(**entries: tuple[int, str]) -> int:
        fields = [
            {
                "manager": name,
                "operation": "Update",
                "time": f"2027-01-01T00:00:0{second}Z",
                "fieldsV1": dict.fromkeys(owns),
            }
            for name, (second, owns) in entries.items()
        ]
        return store.put(WIDGET, widget(managedFields=fields))

    write(ann=(1, "ab"))
    write(ann=(1, "a"), bob=(2, "b"))
    write(ann=(2, "ab"), bob=(2, ""))
    last = write(ann=(2, "a"), bob=(2, "b"))
    write(ann=(2, "a"), bob=(2, "b"))
    store.client.delete(SHOP)
    lines = store.output("history /registry/ --prefix --summary").splitlines()
    assert [re.sub(r" +[0-9.]+ (Ki)?B", "", " ".join(line.split())) for line in lines[:-1]] == [
        "CHANGES BYTES DELETED AT KEY MANAGERS",
        f"5 - {WIDGET} ann (2), bob (2)",
        f"2 {last + 2} {SHOP}",
    ]
    assert lines[-1].startswith("7 changes of 2 keys since the compaction at revision")
    busiest = json.loads(store.output("history /registry/ --prefix --summary --limit 1 -w json"))
    assert (busiest["key"], busiest["managers"], busiest["deleted_at"]) == (WIDGET, {"ann": 2, "bob": 2}, None)
    diffs = store.output(f"history {WIDGET}")
    assert f"revision {last + 1}\n--- " in diffs
    assert f"revision {last}, by bob at 2027-01-01T00:00:02Z\n (only managedFields differ" in diffs
    assert "manager:" not in diffs
    assert "manager: bob" in store.output(f"history {WIDGET} --show-managed-fields")


def test_each_change_of_the_scale_names_its_manager(store: Store) -> None:
    scaler = {"manager": "hpa", "subresource": "scale", "fieldsV1": {"f:spec": {"f:replicas": {}}}}
    scaled = json.loads(widget(managedFields=[scaler]))
    revisions = [store.put(WIDGET, json.dumps(scaled | {"spec": {"replicas": count}}).encode()) for count in (2, 3)]
    diffs = store.output(f"history {WIDGET}")
    assert all(f"revision {revision}, by hpa\n" in diffs for revision in revisions)
    assert json.loads(store.output(f"history {WIDGET} --summary -w json"))["managers"] == {"hpa": 2}


def test_put_keeps_the_numbers_that_were_not_edited(store: Store) -> None:
    numbers = b"[0.1234567890123456789012,123456789012345678901234567890,1.10]"
    store.put(WIDGET, widget(body={"spec": {"a": "old", "b": "NUMBERS"}}).replace(b'"NUMBERS"', numbers))
    store.output("put -f -", store.output(f"get {WIDGET} -w yaml").replace("a: old", "a: new").encode())
    assert b'{"a":"new","b":%s}' % numbers in store.value(WIDGET)


def test_put_keeps_the_books_of_the_api_server(store: Store) -> None:
    fields = [{"manager": "ann"}]
    store.put(WIDGET, widget(body={"spec": 1}, generation=4, managedFields=fields))

    def edited(old: str, new: str) -> bytes:
        text = store.output(f"get {WIDGET} -w yaml").replace("  managedFields:\n  - manager: ann\n", "")
        assert old in text
        return text.replace(old, new).encode()

    assert "\n-spec: 1\n+spec: 2\n" in store.output("put -f - --dry-run", edited("spec: 1", "spec: 2"))
    assert "labels.tier: 2 is not" in store.refusal("put -f -", edited("  name: w", "  name: w\n  labels: {tier: 2}"))
    for old, new, generation in (("spec: 1", "spec: 1\nstatus: 1", 4), ("spec: 1", "spec: 2", 5)):
        store.output("put -f -", edited(old, new))
        metadata = decode(store.value(WIDGET))["metadata"]
        assert (metadata["generation"], metadata["managedFields"]) == (generation, fields)

    store.put(WIDGET, widget(deletionTimestamp=GONE, finalizers=["a", "b"]))
    store.output("put -f -", edited("  - a\n", ""))
    assert "kubectl patch widget.example.com w -n shop" in store.refusal("put -f -", edited("  - b\n", ""))
    store.output("put -f -", edited(f'  deletionTimestamp: "{GONE}"\n  finalizers:\n  - b\n', ""))


@pytest.mark.parametrize("kind", ["aescbc", "aesgcm", "secretbox"])
def test_reads_decrypt_but_diffs_and_exports_do_not_reveal(store: Store, kind: str) -> None:
    config = store.config(provider(kind, "k"))
    store.put_secret(LOGIN, kind, "k", same="one", changed="two", removed="six")
    store.put_secret(LOGIN, kind, "k", same="one", changed="ten")
    for form in ("yaml", "decoded", "manifest"):
        assert "dGVu" in store.output(f"get {LOGIN} -w {form} {config}")
    assert store.run(f"get {LOGIN} --print-value-only {config}").stdout == store.value(LOGIN) + b"\n"
    assert store.output(f"export {LOGIN} {config}") == store.output(f"export {LOGIN}")
    diffs = store.output(f"history {LOGIN} {config}")
    assert "-  changed: '*** (before)'\n-  removed: '***'\n+  changed: '*** (after)'\n   same: '***'\n" in diffs
    assert not re.search("b25l|dHdv|dGVu|c2l4", diffs)
    assert f"+(encrypted ({kind} v1 k), " in store.output(f"history {LOGIN}")
    wrong = store.config({kind: {"keys": [{"name": "k", "secret": secret("wrong")}]}})
    assert f"cannot decrypt {LOGIN}" in store.run(f"get {LOGIN} -w yaml {wrong}").stderr


def test_diffs_mask_a_secret_that_is_not_encrypted_or_is_damaged(store: Store) -> None:
    applied = {"kubectl.kubernetes.io/last-applied-configuration": "hunter2"}
    value = stored("Secret", "shop/login", body={"data": {"a": "hunter2"}}, annotations=applied)
    for one in (value, value.replace(b":", b": "), value[:-2]):
        store.put(LOGIN, one)
    diffs = store.output(f"history {LOGIN}")
    assert "hunter2" not in diffs
    assert "+data:\n+  a: '***'\n" in diffs
    assert "+    kubectl.kubernetes.io/last-applied-configuration: '***'\n" in diffs
    # Neither the change of white space nor the damaged value may be shown as text.
    assert re.findall(r"^([-+])\(binary, ", diffs, re.MULTILINE) == ["+", "-", "+"]


@pytest.mark.parametrize("typed", ["hunter2!", "[hunter2]", '"hunter2', "*hunter2", "!hunter2 a"])
def test_an_error_of_put_does_not_quote_a_secret(store: Store, typed: str) -> None:
    store.put(LOGIN, stored("Secret", "shop/login", body={"data": {"a": "MQ=="}}))
    text = store.output(f"get {LOGIN} -w yaml").replace("MQ==", typed)
    assert "hunter2" not in store.refusal("put -f - --debug", text.encode())


def test_the_deletion_of_an_encrypted_object_is_not_guessed(store: Store) -> None:
    for text in "12":
        store.put_secret(LOGIN, "aescbc", "k", a=text)
    assert "hides whether it is being deleted" in store.refusal(f"revert {LOGIN} --deleted -y")
    store.client.delete(LOGIN)
    assert "hides whether its deletion had begun" in store.refusal(f"revert {LOGIN} --deleted -y")
    store.output(f"revert {LOGIN} --deleted --dry-run --force")
    store.output(f"revert {LOGIN} --deleted -y {store.config(provider('aescbc', 'k'))}")
    assert "Nothing to revert" in store.output(f"revert {LOGIN} --deleted -y --force")


def test_a_secret_stays_encrypted_in_another_folder(store: Store) -> None:
    store.put_secret(LOGIN, "aescbc", "k", a="1")
    entries = [
        {"resources": [name], "providers": [one]}
        for name, one in (("secrets", provider("aescbc", "k")), ("*.*", provider("identity")))
    ]
    (file := store.directory / "wildcard").write_text(
        json.dumps({"kind": "EncryptionConfiguration", "resources": entries})
    )
    export = store.output("export /registry/secrets/").encode()
    store.output(f"import --dest-prefix /backup/ --force --encryption-config {file}", export)
    assert label(store.value("/backup/shop/login")) == "aescbc v1 k"


def test_a_secret_with_a_retired_key_is_encrypted_anew(store: Store) -> None:
    then = store.put_secret(LOGIN, "aesgcm", "old", a="1")
    store.client.delete(LOGIN)
    store.put_secret("/registry/secrets/shop/other", "aescbc", "new")
    old, new, revert = provider("aesgcm", "old"), provider("aescbc", "new"), f"revert {LOGIN} --rev {then} -y"
    same_name = {"aescbc": {"keys": [{"name": "new", "secret": secret("wrong")}]}}
    for flags, reason in {
        "": "encrypted with aesgcm v1 old, but no current value",
        store.config(new): "cannot decrypt it",
        store.config(old, new): "encrypted with aesgcm v1 old, but no current value",
        store.config(same_name, old): "encrypted with aescbc v1 new, but no current value",
        store.config(KMS, old): "encrypted with aesgcm v1 old, but no current value",
        store.config(new, old, resource="configmaps"): "does not list aesgcm v1 old for its resource",
    }.items():
        assert reason in store.refusal(f"{revert} {flags}")
    config = store.config(new, old, resource="*.*")
    store.output(f"{revert} {config}")
    assert label(store.value(LOGIN)) == "aescbc v1 new"
    assert "Nothing to revert" in store.output(f"{revert} {config}")
    assert store.codes(store.config(new)) == {}
    assert store.codes(store.config(old)) == {"object-encryption": [LOGIN, "/registry/secrets/shop/other"]}


def test_plain_text_replaces_an_encrypted_value_only_for_identity(store: Store) -> None:
    then = store.put(LOGIN, plain := stored("Secret", "shop/login"))
    export, cipher = store.output(f"export {LOGIN}").encode(), provider("aescbc", "k")
    store.put_secret(LOGIN, "aescbc", "k", a="1")
    elsewhere, kms = store.config(cipher, resource="configmaps"), store.config({"kms": {"name": "v"}}, cipher)
    for flags in ("", elsewhere, kms):
        assert "in plain text" in store.refusal(f"revert {LOGIN} --rev {then} -y --force {flags}")
        assert "in plain text" in store.refusal(f"import --overwrite --force {flags}", export)
    text = store.output(f"get {LOGIN} -w yaml {elsewhere}").encode()
    assert "in plain text" in store.refusal(f"put -f - --force {elsewhere}", text)
    assert "--encryption-config" in store.refusal("put -f -", text)
    store.output(f"put -f - {store.config(cipher)}", text)
    store.output(f"import --overwrite {store.config(cipher)}", export)
    assert label(store.value(LOGIN)) == "aescbc v1 k"
    store.put_secret(LOGIN, "aescbc", "k", a="2")
    revert = f"revert {LOGIN} --rev {then} -y {store.config(provider('identity'), cipher)}"
    assert "it is not encrypted, but" in store.refusal(revert)
    store.put("/registry/secrets/shop/other", stored("Secret", "shop/other"))
    store.output(revert)
    assert store.value(LOGIN) == plain


@pytest.mark.parametrize(("kind", "is_bound"), [("aescbc", False), ("aesgcm", True)])
def test_a_value_that_is_bound_to_its_key_moves_only_with_the_file(store: Store, kind: str, is_bound: bool) -> None:
    store.put_secret(LOGIN, kind, "k", a="1")
    export, config = store.output("export /registry/").encode(), store.config(provider(kind, "k"))
    if is_bound:
        assert "must be encrypted anew" in store.refusal("import --dest-prefix /other/", export)
    store.output(f"import --dest-prefix /other/ {config * is_bound}", export)
    assert "a: MQ==" in store.output(f"get /other/secrets/shop/login -w yaml {config}")
    assert "Nothing to import" in store.output(f"import --dest-prefix /other/ {config}", export)
    export = store.output("export /registry/secrets/shop/").encode()
    for flags in ("", config):
        assert "must end in /secrets/shop/login" in store.refusal(
            f"import --dest-prefix /registry/secrets/a/ {flags}", export
        )


@pytest.mark.parametrize(
    "text",
    [
        "kind: EncryptionConfiguration\nresources: [{secret: KEY",
        "KEY",
        "kind: EncryptionConfiguration\nresources: [{resources: [a], providers: [KEY]}]",
        "kind: EncryptionConfiguration\nresources: [{resources: [a], providers: [aescbc: {keys: [secret: KEY]}]}]",
        "kind: EncryptionConfiguration\nresources: [{resources: [a], providers: "
        "[aesgcm: {keys: [{name: KEY, secret: xKEY}]}]}]",
    ],
)
def test_an_error_about_the_configuration_quotes_none_of_it(store: Store, text: str) -> None:
    (file := store.directory / "config").write_text(text.replace("KEY", secret("k")))
    done = store.run(f"get a -w yaml --debug --encryption-config {file}")
    assert (done.status, f"--encryption-config {file}" in done.stderr, secret("k")[:12] in done.stderr) == (
        128,
        True,
        False,
    )


def test_internal_values_are_never_encrypted(store: Store) -> None:
    ports, config = "/registry/ranges/servicenodeports", store.config(provider("aescbc", "k"), resource="*.*")
    internal = {
        ports: stored("RangeAllocation", "", uid=None),
        "/registry/masterleases/192.0.2.1": stored("Endpoints", "", uid=None),
    }
    for key, value in internal.items():
        then = store.put(key, value)
    export = store.output("export /registry/").encode()
    store.client.delete(prefix="")
    store.output(f"import {config}", export)
    assert ({key: store.value(key) for key in internal}, label(store.value(SHOP))) == (internal, "aescbc v1 k")
    assert store.codes(config) == {}
    (cipher,) = read_keyring(Path(config.split()[1])).providers("secrets", "")
    store.put(ports, cipher.encrypt(ports.encode(), internal[ports]))
    assert store.codes(config) == {"object-encryption": [ports]}
    store.output(f"revert {ports} --rev {then} -y {config}")
    assert store.value(ports) == internal[ports]


def test_a_kms_value_comes_back_only_while_its_key_is_in_use(store: Store) -> None:
    store.put(LOGIN, kms("one"))
    store.client.delete(LOGIN)
    config, revert = store.config(KMS, provider("identity"), resource="*.*"), f"revert {LOGIN} --deleted -y"
    store.put(MAP + "a", kms("two"))
    for flags in ("", config):
        assert "kms v2 vault one, but no current value" in store.refusal(f"{revert} {flags}")
    store.output(f"{revert} --force")
    assert store.codes(config) == {"object-kms-keys": [MAP + "a", LOGIN]}
    store.client.delete(LOGIN)
    store.put(MAP + "a", kms("one"))
    assert "cannot decrypt it" in store.refusal(f"{revert} {store.config(provider('identity'))}")
    done = store.run(f"{revert} {config}")
    assert (done.status, f"Warning: the encryption of {LOGIN} hides" in done.stderr) == (0, True)
    assert (store.value(LOGIN), store.codes(config)) == (kms("one"), {})

    # KMS v1 stores no ID.
    for key in (MAP + "a", LOGIN):
        then = store.put(key, b"k8s:enc:kms:v1:vault:x")
    store.client.delete(LOGIN)
    assert "no current value" in store.refusal(f"revert {LOGIN} --rev {then} -y")


@pytest.mark.parametrize("hidden", [SHOP, LOGIN])
def test_the_deletion_of_an_encrypted_namespace_is_not_guessed(store: Store, hidden: str) -> None:
    store.put("/registry/secrets/other/a", kms("one"))
    store.put(MAP + "a", stored("ConfigMap", "shop/a"))
    for text in "12":
        then = store.put(LOGIN, kms("one", text))
    store.put(SHOP, kms("one") if hidden == SHOP else stored("Namespace", "shop", deletionTimestamp=GONE))
    for key in (MAP + "a", LOGIN, SHOP):
        store.client.delete(key)
    revert = f"revert /registry/ --prefix --match {SHOP} -y"
    refusal = store.refusal(f"{revert} --deleted")
    assert f"the encryption of {hidden} hides" in refusal
    assert f"replace --deleted with --match '/registry/*/shop/*' --rev {'N' if hidden == SHOP else then}" in refusal
    revert += f" --match /registry/*/shop/* --rev {then}"
    forced = store.run(f"revert /registry/ --prefix --match {SHOP} --deleted --dry-run --force")
    assert (forced.status, f"Warning: the encryption of {hidden} hides" in forced.stderr) == (0, True)
    assert "does not list identity" in store.refusal(f"{revert} {store.config(KMS, resource='*.*')}")
    assert "Reverted 3 keys" in store.output(f"{revert} {store.config(KMS, provider('identity'), resource='*.*')}")


@pytest.mark.parametrize("command", ["revert", "import"])
def test_a_value_that_a_rotation_left_behind_is_not_unchanged(store: Store, command: str) -> None:
    old, new = provider("aescbc", "old"), provider("aescbc", "new")
    both = store.config(new, old, provider("identity"), resource="*.*")
    current, retired, _ = read_keyring(Path(both.split()[1])).providers("secrets", "")
    lease = store.client.lease(600).id
    store.put(LOGIN, retired.encrypt(b"", stored("Secret", "shop/login", deletionTimestamp=GONE)), lease=lease)
    then = store.put(MAP + "a", current.encrypt(b"", stored("ConfigMap", "shop/a")))
    export = store.output("export /registry/").encode()
    line = f"revert /registry/ --prefix --rev {then} -y" if command == "revert" else "import --overwrite"
    assert "cannot decrypt it" in store.refusal(f"{line} {store.config(new, resource='*.*')}", export)
    assert "ed 2 keys" in store.output(f"{line} {both}", export)
    assert (store.codes(store.config(new, resource="*.*")), bool(store.client.get(LOGIN).lease)) == ({}, True)


def test_revert_needs_the_file_if_no_value_has_the_same_key(store: Store) -> None:
    then = store.put_secret(LOGIN, "aescbc", "k")
    store.client.delete(LOGIN)
    assert "no current value" in store.refusal(f"revert {LOGIN} --rev {then} -y")
    # Even a first version can be terminating, after an import.
    assert "hides whether its deletion had begun" in store.refusal(f"revert {LOGIN} --deleted -y")
    file = Path(store.config(provider("aescbc", "k")).split()[1])
    file.write_text(file.read_text().replace("EncryptionConfiguration", "EncryptionConfig"))
    store.output(f"revert {LOGIN} --deleted -y --encryption-config {file}")


def test_neither_a_stale_file_nor_a_missing_one_proves_a_key(store: Store) -> None:
    old = store.config(provider("aescbc", "old"), provider("identity"), resource="*.*")
    plain = store.put(LOGIN, stored("Secret", "shop/login"))
    assert "no current value" in store.refusal(f"revert /registry/ --prefix --rev {plain} -y {old}")
    assert "no current value" in store.refusal(f"put -f - {old}", store.output(f"get {LOGIN} -w yaml").encode())
    then = store.put_secret(LOGIN, "aescbc", "old")
    export = store.output(f"export {LOGIN}").encode()
    store.client.delete(LOGIN)
    store.put(MAP + "a", b"k8s:enc:aescbc:v1:new:x")
    for line in (f"revert {LOGIN} --rev {then} -y {old}", f"import {old}", "import"):
        assert "aescbc v1 old, but no current value" in store.refusal(line, export)
    assert "it is not encrypted, but" in store.refusal(f"revert {LOGIN} --rev {plain} -y")


@pytest.mark.parametrize("needed", [SHOP, DEFINITION])
def test_an_unreadable_dependency_needs_the_file_or_gets_a_warning_with_kms(store: Store, needed: str) -> None:
    revert = f"revert {WIDGET} --rev {store.put(WIDGET, widget())} -y"
    store.put(WIDGET, widget(labels={"a": "b"}))
    reason = f"{needed}: the check of other objects needs its contents"
    store.put(needed, b"k8s:enc:aescbc:v1:k:x")
    assert (reason in store.refusal(revert), store.codes()) == (True, {})
    store.put(needed, kms("one"))
    done = store.run(revert)
    assert (done.status, f"Warning: {reason}" in done.stderr) == (0, True)


def test_a_manifest_warns_of_text_that_is_not_utf8(store: Store) -> None:
    for name, text in (("invalid", b"\xe9"), ("valid", "\ufffd".encode())):
        store.put(MAP + name, stored("ConfigMap", f"shop/{name}", body={"data": {"a": "?"}}).replace(b"?", text))
    assert re.findall(r"(\w+): text that is not", store.run(f"get {MAP} --prefix -w manifest").stderr) == ["invalid"]


def test_an_owner_counts_only_if_its_kind_is_served(store: Store) -> None:
    versions = [{"name": "v1", "served": True}, {"name": "v2", "served": False}]
    spec = {"spec": {"names": {"kind": "Widget"}, "versions": versions}}
    store.put(DEFINITION, stored("CustomResourceDefinition", "widgets.example.com", "apiextensions.k8s.io/v1", spec))
    for name, (version, kind) in {
        "group": ("example.org/v1", "Widget"),
        "kind": ("example.com/v1", "Gadget"),
        "version": ("example.com/v2", "Widget"),
        "retired": ("extensions/v1beta1", "Deployment"),
        "served": ("example.com/v1", "Widget"),
    }.items():
        then = store.put(MAP + name, owned(f"shop/{name}", (version, kind, "shop/gone")))
    store.client.delete(prefix=MAP)
    assert re.findall(f"{MAP}(.*?):", store.refusal(f"revert {MAP} --prefix --rev {then} -y")) == ["served"]


def test_manifests_keep_tenants_apart(store: Store) -> None:
    claim = {"namespace": "shop", "name": "data"}
    spec = {"spec": {"claimRef": claim | {"uid": "1", "resourceVersion": "2"}}}
    store.put("/registry/persistentvolumes/v", stored("PersistentVolume", "v", body=spec))
    store.put("/registry/poddisruptionbudgets/shop/p", stored("PodDisruptionBudget", "shop/p", "policy/v1beta1"))
    for path in ("shop/db", "stage/db"):
        store.put(f"/registry/configmaps/{path}", stored("ConfigMap", path))
    store.client.admin.save_snapshot(file := store.directory / "db")
    everything = store.run("get /registry/ --prefix -w manifest")
    shop, stage, _, volume, _ = yaml.safe_load_all(everything.stdout)
    assert (shop["metadata"]["namespace"], stage["metadata"]["namespace"]) == ("shop", "stage")
    assert volume["spec"] == {"claimRef": claim}
    assert re.findall(r"may not serve (\S+):", everything.stderr) == ["policy/v1beta1"]
    get = "get /registry/ --prefix --match */shop/*"
    for flags in ("", f"--from {file}"):
        printed = yaml.safe_load_all(store.output(f"{get} -w manifest {flags}"))
        assert [one["metadata"] for one in printed] == [{"name": "db"}, {"name": "p"}]
    printed = json.loads(store.output(f"{get} -w json"))
    first = json.loads(store.output(f"{get} -w json --limit 1"))
    assert (len(printed["kvs"]), printed["count"]) == (2, 2)
    assert first == printed | {"kvs": printed["kvs"][:1], "more": True}


def test_put_needs_force_to_drop_fields_or_change_the_version(store: Store) -> None:
    store.put(DEFINITION, definition("v2"))
    store.put(WIDGET, widget())
    # The metadata, and field 1000.
    fields = message(message(b"a", b"x", b"shop")) + b"\xc2\x3e\x03new"
    store.put(MAP + "a", b"k8s\0" + message(message(b"v1", b"ConfigMap"), fields))
    for key in (MAP + "a", WIDGET):
        text = store.output(f"get {key} -w yaml").replace("example.com/v1", "example.com/v2").encode()
        assert Rule.LOSS.value in store.refusal("put -f -", text)
        store.output("put -f - --force", text)
    assert (store.codes(), b"new" in store.value(MAP + "a")) == ({}, False)


def test_the_errors_of_deleted_name_what_works_instead(store: Store) -> None:
    store.put(MAP + "a", stored("ConfigMap", "shop/a", deletionTimestamp=GONE, deletionGracePeriodSeconds=0))
    refusal = store.refusal(f"revert {MAP}a --deleted -y")
    get, marks, put = re.search(r"`raftctl (.*) \| grep -vE '(.*)' \| raftctl (.*)`", refusal).groups()
    store.output(put, re.sub(f"(?m){marks}.*\n", "", store.output(get)).encode())
    assert store.value(MAP + "a") == stored("ConfigMap", "shop/a")
    for flags in ("", "--match *"):
        assert "with --rev" in store.run(f"revert /registry/example.com/ --prefix --deleted -y {flags}").stderr
