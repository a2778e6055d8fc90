"""raftctl's commands work in lazy mode, in which a module must not rely on what another one has imported.

Most tests run raftctl with its modules imported in advance. These start a new interpreter for each command.
"""

import json

from tests.support.paths import ROOT
from tests.support.programs.processes import cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS, raftctl

POD = "/registry/pods/"


def test_each_family_of_modules_works(tmp_path):
    saved, archive = tmp_path / "saved.db", f"file://{tmp_path}/archive"
    with cluster(tmp_path, 1, "--backup-url", archive) as running:
        endpoint = running.members[0].endpoint

        def printed(*words, stdin=b"", status=0):
            done = raftctl("--endpoints", endpoint, *LONG_TIMEOUTS, *map(str, words), stdin=stdin)
            assert done.status == status, done.stderr
            assert "Traceback" not in done.stderr
            return done.stdout.decode() + done.stderr

        assert "Imported 207 keys" in printed("import", ROOT / "examples/registry.jsonl")
        assert "kind: Pod" in printed("get", POD, "--prefix", "-w", "yaml")
        assert POD in printed("get", "/registry", "--prefix", "--keys-only", "--grep", "containers")
        assert "SUCCESS" in printed("txn", stdin=b"\nput a b\n\n\n")
        assert json.loads(printed("get", "a", "-w", "json"))["count"] == 1
        assert "pods/" in printed("ls", "/registry/")
        assert "locked" in printed("lock", "name", "echo", "locked")
        assert "IS LEADER" in printed("endpoint", "status", "-w", "table")
        assert "future revision" in printed("get", "a", "--rev", 1000, status=1)
        assert json.loads(printed("backup", "list", archive, "-w", "json")) is not None
        printed("snapshot", "save", saved)
    assert printed("get", "a", "--from", saved) == "a\nb\n"
    assert "Restored 208 keys" in printed("snapshot", "restore", saved, "--data-dir", tmp_path / "restored")
    printed("cluster", "init", "a=127.0.0.1", f"--dir={tmp_path}/cluster")
    assert (tmp_path / "cluster/members/a/raftkv.yaml").exists()
