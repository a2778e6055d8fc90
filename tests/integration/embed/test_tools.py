"""Tools at one copy of an application, and on a machine without a member."""

import asyncio
import contextlib
import json

import pytest

from raftkv import errors
from raftkv.admin.console.overview import Overview
from raftkv.client import AsyncClient, Client, ClientTls, NotConnected, Refused, rpcs
from raftkv.embed import EmbeddedMember
from raftkv.testing import until
from tests.integration.embed.observing import member, runs_with, three_peers
from tests.support.folders import manage, on_loopback, prepare
from tests.support.programs.processes import CALL_SECONDS, Cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.zygote import raftctl
from tests.support.users import CHEAP, PASSWORD, set_up

pytestmark = pytest.mark.usefixtures("forking")


class Tools:
    """The tools on the machine of one copy."""

    def __init__(self, data):
        self.endpoint = f"unix:{data}/embed/client.sock"

    def run(self, command):
        done = raftctl(*command.split(), f"--endpoints={self.endpoint}", "-w", "json", *LONG_TIMEOUTS)
        assert done.stdout, done.stderr
        return done.status, json.loads(done.stdout)

    async def shown_healthy(self):
        async with AsyncClient(self.endpoint, timeout=CALL_SECONDS) as client:
            shown = (await Overview(client, None).overview())["members"]
        return [one["name"] for one in shown if "problem" not in one and one["requests"] is not None]


class Copies(Tools):
    """Three members. Only `a` serves other machines, and the sockets of the others are too long for any tool."""

    def __init__(self, root, stack):
        super().__init__(root / "a")
        self.folders = prepare(root / "folders", on_loopback(*"abc"))
        self.blocks = {name: stack.enter_context(contextlib.ExitStack()) for name in "abc"}
        paths = {"a": root / "a", "b": root / ("b" * 100), "c": root / ("c" * 100)}
        for name, data in paths.items():
            options = {"grace": 0, "wait_for_quorum": False, "flags": CHEAP, "remote_clients": name == "a"}
            self.blocks[name].enter_context(
                EmbeddedMember.from_folder(self.folders / "members" / name, data, **options)
            )
        until(lambda: all(runs_with(data, "") for data in paths.values()), "all copies are ready")
        self.client = stack.enter_context(Client(self.endpoint, timeout=CALL_SECONDS))
        until(lambda: all(one.name for one in self.client.admin.members()), "all members have published their names")
        self.ids = {one.name: one.id for one in self.client.admin.members()}


@pytest.fixture
def copies(root):
    with contextlib.ExitStack() as stack:
        yield Copies(root, stack)


def test_tools_reach_every_copy_and_notice_a_stopped_one(copies):
    _, statuses = copies.run("endpoint status --cluster")
    assert sorted(one["Status"]["header"]["member_id"] for one in statuses) == sorted(copies.ids.values())
    _, report = copies.run("doctor --observe 1s")
    assert sorted(one["role"] for one in report["members"]) == ["follower", "follower", "leader"], report
    assert not {"down", "unreachable", "endpoint"} & {one["code"] for one in report["findings"]}
    until(lambda: asyncio.run(copies.shown_healthy()) == ["a", "b", "c"], "the console shows all copies")
    # The doctor's commands have such endpoints.
    assert raftctl("defrag", f"--endpoints={report['members'][1]['endpoint']}", *LONG_TIMEOUTS).status == 0

    copies.blocks["c"].close()
    until(lambda: asyncio.run(copies.shown_healthy()) == ["a", "b"], "the console shows the running copies")
    status, health = copies.run("endpoint health --cluster")
    assert (status, len(health)) == (1, 3)
    assert [one["endpoint"] for one in health if not one["health"]] == [f"{copies.endpoint}#member={copies.ids['c']:x}"]
    _, report = copies.run("doctor --observe 1s")
    assert [one["members"] for one in report["findings"] if one["code"] == "down"] == [["c"]], report


def test_tools_work_at_a_copy_that_is_a_learner(root):
    peers, tools = three_peers(), Tools(root / "b")
    del peers["c"]
    with member(root / "a", {"a": peers["a"]}):
        pass
    with member(root / "a", peers) as voter:
        until(lambda: voter.admin.add_member(f"http://{peers['b']}", learner=True), "the learner is added")
        with member(root / "b", peers, "b", wait_for_quorum=False):
            until(lambda: asyncio.run(tools.shown_healthy()) == ["a", "b"], "the console shows both copies")
            status, statuses = tools.run("endpoint status --cluster")
            assert (status, len({one["Status"]["header"]["member_id"] for one in statuses})) == (0, 2)
            _, report = tools.run("doctor --observe 1s")
            assert [one["role"] for one in report["members"]] == ["leader", "learner"], report


def test_remote_and_relayed_calls_need_their_credentials(copies):
    """Guarantees: enforced-roles."""
    credentials, to_b = copies.folders / "users/root", f"#member={copies.ids['b']:x}"
    opened, closed, _ = (credentials / "endpoints").read_text().strip().split(",")
    with Client(opened, tls=ClientTls(ca=credentials / "ca.crt"), timeout=1) as outsider, pytest.raises(NotConnected):
        outsider.get("k")
    set_up(copies.client)
    with Client(credentials=credentials, timeout=CALL_SECONDS) as remote:
        remote.put("k", "v")
        remote.admin.health(opened + to_b)
        assert remote.admin.hash_keys(opened + to_b) == remote.admin.hash_keys(opened)
        with pytest.raises(Refused, match="not relayed"):
            remote.call(rpcs.RANGE, rpcs.RANGE.request(key=b"k"), endpoint=opened + to_b)
        with pytest.raises(NotConnected):
            remote.admin.status(closed, timeout=0.2)
    with pytest.raises(errors.UserEmpty):
        copies.client.admin.status(copies.endpoint + to_b)
    with Client(copies.endpoint, user="ann", password=PASSWORD, timeout=CALL_SECONDS) as ann:
        assert ann.admin.status(copies.endpoint + to_b).member_id == copies.ids["b"]
        with pytest.raises(errors.PermissionDenied):
            ann.admin.hash_keys(copies.endpoint + to_b)


def test_a_member_that_answers_for_another_is_not_counted(tmp_path):
    with Cluster(tmp_path / "other", 1) as other:
        other.start()
        with Cluster(tmp_path / "own", 1, f"--advertise-client-urls=http://{other.members[0].endpoint}") as own:
            own.start()
            with own.members[0].client() as client:
                until(lambda: client.admin.members()[0].client_urls, "the member has published its URL")
            for command in ("endpoint health", "endpoint status", "defrag"):
                done = raftctl(*command.split(), "--cluster", f"--endpoints={own.members[0].endpoint}", *LONG_TIMEOUTS)
                assert done.status == 1
                assert "responds at this URL, instead of" in done.stderr


def test_the_cas_are_replaced_with_reports_from_copies_without_a_client_port(copies):
    for step in ("start", "switch"):
        done = manage(copies.folders, "rotate-ca", step)
        assert (done.status, done.stderr) == (0, "")
    # Without a's client port, its socket leads to all of them.
    inventory = copies.folders / "ca/inventory.json"
    fields = json.loads(inventory.read_text())
    fields["members"]["a"]["port"] = 1
    inventory.write_text(json.dumps(fields))
    done = manage(copies.folders, "rotate-ca", "finish", f"--endpoints={copies.endpoint}")
    assert (done.status, done.stderr) == (0, "")


def test_a_member_from_a_folder_fails_closed(root):
    folders, grant = prepare(root / "folders", on_loopback("a")), ("grant", "shop", "--prefix=/shop/")
    embedded = EmbeddedMember.from_folder(folders / "members/a", root / "a", remote_clients=True, grace=0)
    with embedded as own, Client(credentials=folders / "users/root", timeout=CALL_SECONDS) as admin:
        own.put("/payroll/ann", "1")
        assert "would lock root out" in manage(folders, *grant, f"--endpoints={embedded.endpoint}").stderr
        assert not own.auth.status().enabled
        assert manage(folders, *grant).status == 0
        admin.auth.disable()
        shop = Client(credentials=folders / "users/shop", timeout=CALL_SECONDS)
        with shop, pytest.raises(errors.AuthenticationOff):
            shop.put("/payroll/ann", "2")
        assert own.get("/payroll/ann").value == b"1"
        done = manage(folders, "revoke", "shop")
        assert (done.status, done.stderr) == (0, "")
        until((root / "a/revoked/client").exists, "the member has recorded the revocation")
