"""raftctl's commands work in lazy mode, in which a module must not rely on what another one has imported.

Most tests run raftctl with its modules imported in advance. These start a new interpreter for each command.
"""

import json
import signal
import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.programs.processes import cluster
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, environment, raftctl

POD = "/registry/pods/"
LOSE_FILES = """
import signal, sys
from raftctl.__main__ import main

class Deleted:
    def find_spec(name, *_):
        if name.partition(".")[0] not in sys.stdlib_module_names:
            raise ModuleNotFoundError(name)

def delete(*_):
    sys.meta_path.insert(0, Deleted)
    print("deleted", file=sys.stderr, flush=True)

signal.signal(signal.SIGUSR2, delete)
main()
"""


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
        assert "IS LEADER" in printed("endpoint", "status", "-w", "table")
        assert "future revision" in printed("get", "a", "--rev", 1000, status=1)
        assert json.loads(printed("backup", "list", archive, "-w", "json")) is not None
        printed("snapshot", "save", saved)
    assert printed("get", "a", "--from", saved) == "a\nb\n"
    assert "Restored 208 keys" in printed("snapshot", "restore", saved, "--data-dir", tmp_path / "restored")
    printed("cluster", "init", "a=127.0.0.1", f"--dir={tmp_path}/cluster")
    assert (tmp_path / "cluster/members/a/raftkv.yaml").exists()


@pytest.mark.parametrize("name", ["watch", "wat"])
def test_a_lasting_command_outlives_its_files_and_its_member(tmp_path, name):
    with cluster(tmp_path, 1) as running:
        (member,) = running.members
        with member.client() as client:
            revision = client.put("key", "first")
        words = ["--endpoints", member.endpoint, *LONG_TIMEOUTS, name, "key", f"--rev={revision}"]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen([sys.executable, "-c", LOSE_FILES, *words], env=environment(), **pipes) as watch:
            try:
                assert "first\n" in watch.stdout
                watch.send_signal(signal.SIGUSR2)
                assert "deleted\n" in watch.stderr
                member.kill()
                running.start()
                with member.client() as client:
                    client.put("key", "second")
                assert "second\n" in watch.stdout, watch.stderr.read()
                watch.send_signal(signal.SIGINT)
                assert "Traceback" not in watch.communicate(timeout=BOUND_SECONDS)[1]
            finally:
                watch.kill()
