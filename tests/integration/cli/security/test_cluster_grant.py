"""`raftctl cluster grant` never issues credentials that give more than was asked for."""

import json
import shlex
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.client import Client, rpcs
from tests.support.folders import manage, sole_member
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS


def test_credentials_are_restricted_or_not_issued(tmp_path: Path) -> None:
    with sole_member(tmp_path, "--fail-closed=false") as root:
        root.put("/shop/a", "1")
        refused = manage(tmp_path, "grant", "shop", "--prefix=/shop/")
        assert "authentication is off" in refused.stderr
        assert (root.auth.status().enabled, root.auth.users()) == (False, [])
        for remedy in refused.stderr.split("`")[1::2]:
            assert raftctl(*shlex.split(remedy)[1:], *LONG_TIMEOUTS).status == 0

        root.auth.add_user("admin", None)
        root.auth.grant_role("admin", "root")
        root.auth.add_role("wide")
        root.auth.grant_permission("wide", "read", prefix="/")
        assert "has other roles" in manage(tmp_path, "grant", "admin", "--prefix=/shop/").stderr
        assert "has other permissions" in manage(tmp_path, "grant", "wide", "--prefix=/shop/").stderr
        assert [one.name for one in (tmp_path / "users").iterdir()] == ["root"]

        grant = ("grant", "shop", "--prefix=/shop/", "--read-only")
        assert manage(tmp_path, *grant).status == 0
        # The runbook's steps for a stolen folder.
        root.auth.delete_user("shop")
        assert manage(tmp_path, "revoke", "shop").status == manage(tmp_path, *grant).status == 0
        with Client(credentials=tmp_path / "users/shop", timeout=CALL_SECONDS) as shop:
            assert shop.get("/shop/a").value == b"1"
            with pytest.raises(errors.PermissionDenied):
                shop.put("/shop/a", "2")

        # A member's own certificate has no permissions.
        member = (f"--credentials={tmp_path}/members/a/client", f"--endpoints={root.endpoints[0]}", *LONG_TIMEOUTS)
        assert "permission denied" in raftctl(*member, "get", "/shop/a").stderr


def test_a_grant_enables_authentication_and_names_every_further_right(tmp_path: Path) -> None:
    with sole_member(tmp_path) as root:
        root.put("/ops/a", "1")
        assert b"Enabled authentication" in manage(tmp_path, "grant", "ops", "--root").stdout
        assert manage(tmp_path, "grant", "ops", "--prefix=/wide/").status == 0
        assert manage(tmp_path, "grant", "ops", "--prefix=/ops/").status == 0
        narrow = ("grant", "ops", "--prefix=/ops/", "--read-only")
        warnings = manage(tmp_path, *narrow).stderr
        assert "ops also has the role root" in warnings
        assert "ops also has readwrite access to the keys from '/wide/'" in warnings
        for remedy in warnings.split("`")[1::2]:
            done = raftctl(*LONG_TIMEOUTS, *shlex.split(remedy)[1:])
            assert done.status == 0, done.stderr
        assert manage(tmp_path, *narrow).stderr == ""
        with Client(credentials=tmp_path / "users/ops", timeout=CALL_SECONDS) as ops:
            assert ops.get("/ops/a").value == b"1"
            with pytest.raises(errors.PermissionDenied):
                ops.put("/wide/a", "2")


def test_commands_act_on_the_named_cluster_whatever_the_environment_names(tmp_path: Path) -> None:
    with sole_member(tmp_path / "dev") as dev, sole_member(tmp_path / "production") as production:
        own, other = (tmp_path / name / "users/root" for name in ("dev", "production"))
        files = {"CACERT": "ca.crt", "CERT": "tls.crt", "KEY": "tls.key"}
        etcdctl = {f"ETCDCTL_{name}": str(other / file) for name, file in files.items()}
        etcdctl |= {"ETCDCTL_ENDPOINTS": production.endpoints[0], "ETCDCTL_USER": "root:s3cret"}
        grant = ("cluster", "grant", "--root", f"--dir={tmp_path}/dev", *LONG_TIMEOUTS)
        forwarded = dev.endpoints[0].replace("127.0.0.1", "localhost")
        for done in (
            raftctl(*grant, "ann", RAFTCTL_CREDENTIALS=str(other)),
            raftctl(*grant, "bob", **etcdctl),
            raftctl(*grant, "cat", f"--endpoints={forwarded}", f"--cacert={other}/ca.crt", **etcdctl),
        ):
            assert (done.status, done.stderr) == (0, "")
        assert (dev.auth.users(), production.auth.users()) == (["ann", "bob", "cat", "root"], [])

        for command in (["put", "k", "v"], ["console", "--no-browser"], ["endpoint", "status"], ["doctor"]):
            refused = raftctl(*command, RAFTCTL_CREDENTIALS=str(own), **etcdctl)
            assert refused.status == 128
            assert dev.endpoints[0] in refused.stderr
            assert production.endpoints[0] in refused.stderr
        assert production.count() == 0

        # What the doctor suggests for one cluster must not be carried out on the other.
        alarm = rpcs.ALARM.request(action="ACTIVATE", alarm="NOSPACE", memberID=dev.admin.members()[0].id)
        dev.call(rpcs.ALARM, alarm)
        flags = (f"--credentials={own}", "--observe=1s", "-w=json", *LONG_TIMEOUTS)
        report = json.loads(raftctl("doctor", *flags, RAFTCTL_CREDENTIALS=str(other)).stdout)
        (disarm,) = (one for finding in report["findings"] for one in finding["commands"] if "disarm" in one)
        assert raftctl(*shlex.split(disarm)[1:], *LONG_TIMEOUTS, RAFTCTL_CREDENTIALS=str(other)).status == 0
        assert not dev.admin.alarms()
