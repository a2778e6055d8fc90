"""A cluster's directory after other programs have saved its files."""

import codecs
import json
from collections.abc import Callable
from pathlib import Path

import pytest
import time_machine

from raftctl.cluster.authority import CA_DAYS
from raftctl.cluster.directory import MAX_FILE_BYTES, create, opened
from raftctl.cluster.inventory import Inventory
from raftctl.cluster.members import Address
from raftctl.failure import Failure
from raftkv.transport.http.certificates import in_days


@pytest.fixture
def top(tmp_path: Path) -> Path:
    inventory = Inventory()
    inventory.add_members({"a": Address("127.0.0.1", 1)})
    return create(tmp_path / "my cluster", inventory).path


def rewrite(top: Path) -> list[str]:
    with opened(top) as directory:
        directory.check_unedited("a")
        return directory.write()


def test_a_bom_and_crlf_make_no_difference(top: Path) -> None:
    before = (top / "ca/inventory.json").read_bytes()
    for path in filter(Path.is_file, top.rglob("*")):
        path.write_bytes(codecs.BOM_UTF8 + path.read_bytes().replace(b"\n", b"\r\n"))
    assert (rewrite(top), (top / "ca/inventory.json").read_bytes()) == ([], before)


@pytest.mark.parametrize("name", ["ca/inventory.json", "ca/peer-1.pem", "users/root/tls.key"])
@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda text: text.encode("utf-16"), "encoding"),
        (lambda _: bytes(MAX_FILE_BYTES + 1), "longer than the limit of 16,777,216 bytes"),
        (lambda _: b"[" * 100_000, "restore it from a copy"),
    ],
    ids=["UTF-16", "large", "nested"],
)
def test_a_file_that_cannot_be_read_is_named(top: Path, name: str, change: Callable[[str], bytes], error: str) -> None:
    (top / name).write_bytes(change((top / name).read_text()))
    with pytest.raises(Failure, match=f"{name} .*{error}"):
        rewrite(top)


@pytest.mark.parametrize(
    "fields",
    [
        '"revoked": ["7"]',
        '"revoked": [7.0]',
        '"revoked": null',
        '"revoked": [7], "revoked": []',
        '"revoked": [], "extra": 1',
    ],
)
def test_an_inventory_that_would_lose_a_revocation_is_refused(top: Path, fields: str) -> None:
    path = top / "ca/inventory.json"
    path.write_text(json.dumps(json.loads(path.read_text())).replace('"revoked": []', fields))
    with pytest.raises(Failure, match=r"is damaged \(.*(revoked|extra)"):
        rewrite(top)


def test_the_remedy_for_an_expired_ca_names_the_directory(top: Path) -> None:
    with time_machine.travel(in_days(CA_DAYS + 1)), opened(top) as directory:
        directory.renew()
        with pytest.raises(Failure, match=f"replace it with `raftctl cluster rotate-ca start --dir '{top}'`$"):
            directory.write()
