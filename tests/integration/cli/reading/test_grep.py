"""`get --grep`, and the hint of a get that finds nothing."""

import base64
import json

import pytest

from raftctl.kubernetes import cbor
from raftctl.kubernetes.compression import compress
from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.encryption import read_keyring
from raftctl.kubernetes.objects import PROTOBUF
from raftkv.client import Put
from tests.integration.cli.keys import ALSO_ON_ETCD
from tests.integration.cli.terminals import on_terminal
from tests.support.builders.registry import message, provider, stored, write_configuration
from tests.support.programs.raftctl import LONG_TIMEOUTS


def protobuf(kind, **body):
    shown = {"apiVersion": "v1", "kind": kind, "metadata": {"name": "one"}} | body
    return encode(shown, PROTOBUF + message(message(b"v1", kind.encode())))


def secret_data(text):
    return {"password": base64.b64encode(text).decode()}


def found(keys, text, *flags):
    return list(
        filter(None, keys.lines(keys.run("get", keys.prefix, "--prefix", "--keys-only", "--grep", text, *flags)))
    )


def test_text_is_found_in_every_encoding(keys):
    hidden = "süß<1>"
    shown = json.loads(stored("Widget", "shop/w", "example.com/v1", {"spec": {"list": [f"a {hidden} b"]}}))
    having = {
        "binary-data": protobuf("ConfigMap", binaryData=secret_data(b"\xff" + hidden.encode())),
        "cbor": cbor.dump(shown),
        "compressed": compress(protobuf("ConfigMap", data={"a": hidden, "b": "x" * 5000})),
        "escaped-json": json.dumps(shown),
        "json-secret": stored("Secret", "shop/s", body={"data": secret_data(b"x" + hidden.encode())}),
        f"name-{hidden}": b"",
        "protobuf": protobuf("ConfigMap", data={hidden: "a"}),
        "secret": protobuf("Secret", data=secret_data(hidden.encode())),
        "text": f"one\n{hidden}\n",
    }
    keys.put(**having, other=protobuf("Secret", data=secret_data("SÜSS<1>".encode())), plain="süß", json='{"a": "\\n"}')
    assert found(keys, hidden) == list(having)


@pytest.mark.parametrize(
    "text",
    [
        *("restartPolicy: Never", "restartPolicy:", "restartPolicy", "4711"),
        *('"restartPolicy":"Never"', '"Never"', r'"nodeName":"s\u00fcd"'),
    ],
)
def test_text_that_was_copied_from_the_output_is_found(keys, text):
    body = {"spec": {"restartPolicy": "Never", "activeDeadlineSeconds": 4711, "nodeName": "süd"}}
    keys.put(json=json.dumps(body, indent=2), other=protobuf("ConfigMap"), protobuf=protobuf("Pod", **body))
    assert found(keys, text, "--match", "*[nrf]") == ["json", "protobuf"]


def test_the_encoding_itself_never_matches(keys):
    keys.put(protobuf=protobuf("ConfigMap"), secret=b"k8s:enc:aescbc:v1:one:")
    done = keys.run("get", keys.prefix, "--prefix", "--grep", "k8s")
    assert (done.status, done.stdout) == (1, b"")


def test_encrypted_values_are_decrypted_or_counted(keys, tmp_path):
    path = write_configuration(tmp_path / "keys.json", provider("aesgcm", "one"))
    [cipher] = read_keyring(path).providers("secrets", "")
    plain = protobuf("Secret", data=secret_data(b"hunter2"))
    keys.put(s=cipher.encrypt(f"{keys.prefix}s".encode(), plain))
    assert found(keys, "hunter2", "--encryption-config", path) == ["s"]
    keys.put(cut=plain[:-3], picture=b"\x89PNG", text="é")
    assert keys.run("get", keys.prefix, "--prefix", "--grep", "hunter3") == (
        1,
        b"",
        "Warning: 3 values could not be decoded, and may contain the text (1 binary, 1 damaged or of an unknown kind, "
        "1 encrypted): decrypt them with --encryption-config.\n",
    )


def test_damaged_json_is_searched_as_stored_and_counted_if_it_may_hide_the_text(keys):
    keys.put(
        escaped=json.dumps({"city": "süd"})[:-1],
        listed=json.dumps([{"city": "süd"}], indent=2)[:-1],
        secret=stored("Secret", "shop/s", body={"data": secret_data("süd".encode())})[:-3],
        tuple=json.dumps([-1.5e30, None, [True, {}], "süd"])[:-1],
        literal='{"city": "süd\\n',
        plain='{"city": "nord',
        text="[section]\npath = C:\\Temp",
    )
    done = keys.run("get", keys.prefix, "--prefix", "--keys-only", "--grep", "süd")
    assert (done.status, done.stdout.split()) == (0, [f"{keys.prefix}literal".encode()])
    assert "4 values could not be decoded, and may contain the text (4 damaged or of an unknown kind)" in done.stderr


def test_a_json_string_and_json_with_a_byte_order_mark_are_decoded(keys):
    keys.put(city=json.dumps("süd") + "\n", other=json.dumps("nörd"), quotation='"North" is C:\\n')
    keys.put(marked=json.dumps({"city": "süd"}).encode("utf-8-sig"))
    done = keys.run("get", keys.prefix, "--prefix", "--keys-only", "--grep", "süd")
    assert (done.status, done.stderr) == (0, "")
    assert done.stdout.decode().split() == [f"{keys.prefix}city", f"{keys.prefix}marked"]


def test_decoded_output_and_its_search_have_the_keys_of_a_map_in_order(keys):
    names = sorted([*"zyxwvutsrq", "B", "a10", "a9", "é"])
    keys.put(map=protobuf("ConfigMap", data=dict.fromkeys(reversed(names), "")))
    done = keys.run("get", keys.prefix, "--prefix", "--grep", '"q":"","r":"","s":""', "-w", "decoded")
    assert list(json.loads(done.stdout)["value"]["data"]) == names


@pytest.mark.parametrize("form", ["simple", "json", "fields", "protobuf", "yaml", "decoded", "manifest"])
def test_each_format_prints_the_matches_as_if_no_other_key_existed(keys, form):
    wanted = {name: stored("ConfigMap", f"{name}/cm", body={"data": {"a": "needle"}}) for name in ("a1", "a2", "a3")}
    keys.put(**wanted, b=stored("ConfigMap", "b/cm"))
    for flags in ((), ("--limit=2",), ("--order=DESCEND", "--limit=1"), ("--keys-only",) * (form != "manifest")):
        expected = keys.run("get", f"{keys.prefix}a", "--prefix", "-w", form, *flags)
        assert expected.stdout
        assert keys.run("get", keys.prefix, "--prefix", "-w", form, "--grep", "needle", *flags) == expected


@ALSO_ON_ETCD
def test_matches_are_counted_and_limited_across_pages(keys):
    names = [f"{number:04}" for number in range(3000)]
    for start in range(0, len(names), 100):
        keys.client.txn(then=[Put(keys.prefix + name, name[-1] * 9) for name in names[start : start + 100]])
    assert keys.lines(keys.run("get", "--grep", "7" * 9, "--count-only")) == ["300"]
    assert found(keys, "7" * 9, "--limit=250") == names[7::10][:250]
    assert keys.lines(keys.run("get", keys.prefix, "--prefix", "--match", "*77", "--count-only")) == ["30"]


def test_a_snapshot_is_searched(keys, tmp_path):
    keys.put(a=protobuf("Secret", data=secret_data(b"hunter2")), b="other")
    assert keys.run("snapshot", "save", file := str(tmp_path / "backup.db")).status == 0
    keys.delete()
    assert found(keys, "hunter2", "--from", file) == ["a"]
    assert keys.run("get", "--grep", "hunter2") == (1, b"", "")


def test_a_terminal_says_how_many_keys_begin_with_a_missing_one(keys):
    keys.put(a1="", a2="", b="")

    def shown(name):
        return on_terminal("--endpoints", keys.endpoint, *LONG_TIMEOUTS, "get", keys.prefix + name, with_stdout=True)

    assert "does not exist. 2 keys begin with it: add --prefix" in shown("a").terminal
    assert "does not exist. No key begins with it" in shown("c").terminal
    assert "Note" not in shown("b").terminal
    assert keys.run("get", keys.prefix + "a") == (0, b"", "")


def test_decoded_output_and_its_search_keep_all_digits(keys):
    exact = "0.10000000000000000001,-12345678901234567890.5,1.00000000000000000001e30"
    keys.put(numbers=f'{{"a": [{exact}, 1.50], "b": ":1.50"}}')
    done = keys.run("get", keys.prefix, "--prefix", "--grep", f'"a":[{exact}', "-w", "decoded")
    assert done.stdout.decode().endswith(f'"value":{{"a":[{exact},1.5],"b":":1.50"}}}}\n')
