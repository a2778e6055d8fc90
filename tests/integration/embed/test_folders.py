"""What an embedded member takes from a folder of `raftctl cluster`."""

import pytest

from raftkv.embed import EmbeddedMember
from tests.support.folders import on_loopback, prepare


def test_local_settings_are_not_dropped(root, forking):
    folder, audit = prepare(root / "folders", on_loopback("a")) / "members/a", root / "audit.log"
    local = folder / "raftkv.local.yaml"
    local.write_text(f"fail-closed: false\naudit-log: {audit}\npeer-cert-allowed-cn: a\n")
    with pytest.raises(ValueError, match=r"local\.yaml sets audit-log, peer-cert-allowed-cn, .* pass it in `flags`"):
        EmbeddedMember.from_folder(folder, root / "a")
    local.write_text("fail-closed: false\nlog-level: info\n")
    with EmbeddedMember.from_folder(folder, root / "a", flags=[f"--audit-log={audit}"], grace=0) as client:
        client.put("recorded", "1")
    assert '"key":"recorded"' in audit.read_text()
