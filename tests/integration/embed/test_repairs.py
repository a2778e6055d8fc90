"""Changes that would cost the application its locks or its quorum are made safely, or refused with steps that work."""

import contextlib
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.embed import EmbedError, PeerTls, SettingsConflict
from raftkv.supervision.run_directory import RunDirectory
from raftkv.testing import until
from tests.integration.embed.observing import member, member_pids, runs_with, three_peers
from tests.support.certificates import Authority
from tests.support.programs.processes import free_ports

pytestmark = pytest.mark.usefixtures("forking")


class Copies:
    """Three copies, each of which stays attached with all its deployments."""

    def __init__(self, root, stack):
        self.root, self.peers = root, three_peers()
        self.blocks = {name: stack.enter_context(contextlib.ExitStack()) for name in "abc"}
        self.clients = {name: self.attach(name, self.peers) for name in "abc"}
        until(lambda: all(RunDirectory.of(root / name).working.exists() for name in "abc"), "all were seen ready")

    def attach(self, name, peers, **options):
        return self.blocks[name].enter_context(member(self.root / name, peers, name, wait_for_quorum=False, **options))

    def voters(self):
        members = self.clients["a"].admin.members(linearizable=True)
        return {one.name: one.peer_urls[0] for one in members if not one.is_learner}


@pytest.fixture
def copies(root):
    with contextlib.ExitStack() as stack:
        yield Copies(root, stack)


def test_a_dead_copy_is_replaced_under_its_name(root, copies):
    copies.clients["a"].put("k", "v")
    peers = copies.peers | {"c": f"127.0.0.1:{free_ports(1)[0]}"}
    at_a = member(root / "a", peers)
    with member(root / "new", peers, "c", wait_for_quorum=False) as new:
        until(lambda: "waiting to be added" in RunDirectory.of(root / "new").problem("/readyz"), "the new copy waits")
        with pytest.raises(TimeoutError, match=r"c still runs at .* stop the old process"):
            at_a.reconcile(remove=["c"], timeout=0)
        copies.blocks["c"].close()
        with pytest.raises(EmbedError, match=r"to replace it, pass remove=\['c'\]"):
            at_a.reconcile()
        assert copies.voters()["c"].endswith(copies.peers["c"])
        at_a.reconcile(remove=["c"])
        assert new.get("k").value == b"v"
        # Neither a repetition nor an old list removes the new copy.
        member_id = new.admin.status().member_id
        at_a.reconcile(remove=["c"])
        with pytest.raises(TimeoutError, match="does not answer"):
            member(root / "a", copies.peers).reconcile(remove=["c"], timeout=0)
        assert new.admin.status().member_id == member_id
        assert copies.voters() == {name: f"http://{address}" for name, address in peers.items()}


@pytest.mark.parametrize("back", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["on", "on and off"])
def test_tls_in_one_step_is_refused_and_the_steps_in_the_error_lose_no_lock(root, tmp_path, copies, caplog, back):
    authority = Authority(tmp_path)
    certificate, key = authority.issue("peer")
    tls = PeerTls(ca=authority.file, certificate=certificate, key=key)
    locks = {name: copies.blocks[name].enter_context(one.lock(name, ttl=25)) for name, one in copies.clients.items()}

    def move(peers, wanted, meanwhile):
        steps = {}
        for name in "abc":
            with pytest.raises(SettingsConflict, match="would cut off the member") as refused:
                copies.attach(name, peers, **wanted)
            both = re.search('"(--listen-peer-urls=.*?)"', str(refused.value))[1]
            steps[name] = {"tls": tls, "insecure_peers": True, "flags": [both]}
        # The deployment has reached only two copies when the operator calls `reconcile`.
        for name in "ab":
            copies.attach(name, meanwhile, **steps[name])
        until(lambda: all(runs_with(root / name, steps[name]["flags"][0]) for name in "ab"), "two have restarted")
        caplog.clear()
        with ThreadPoolExecutor(1) as pool:
            moved = pool.submit(member(root / "a", meanwhile, **steps["a"]).reconcile, timeout=120)
            until(lambda: "reconcile is waiting" in caplog.text or moved.done(), "the last copy is missed")
            if "tls" in wanted:
                assert all(url.startswith("http:") for url in copies.voters().values())
            with pytest.raises(SettingsConflict):
                copies.attach("a" if "tls" in wanted else "c", peers, **wanted)
            copies.attach("c", meanwhile, **steps["c"])
            moved.result()
        for name in "abc":
            until(lambda name=name: runs_with(root / name, steps[name]["flags"][0]), "the copy is ready")
            copies.clients[name].put("k", "v", fence=locks[name])
            copies.attach(name, peers, **{"flags": []} | wanted)
        for name in "abc":
            until(
                lambda n=name: runs_with(root / n, "") and not runs_with(root / n, steps[n]["flags"][0]), "it is done"
            )
            copies.clients[name].put("k", "v", fence=locks[name])

    with pytest.raises(SettingsConflict, match=r"https://127\.0\.0\.1:PORT,http://"):
        copies.attach("a", copies.peers, tls=tls)
    secure = three_peers()
    with pytest.raises(SettingsConflict, match="another port"):
        copies.attach("a", secure)
    move(secure, {"tls": tls}, secure)
    assert copies.voters() == {name: f"https://{address}" for name, address in secure.items()}
    assert [len(member_pids(root / name)) for name in "abc"] == [3, 3, 3]
    with pytest.raises(EmbedError, match="the member uses TLS"):
        member(root / "a", secure).reconcile()
    if back:
        plain = three_peers()
        move(plain, {"flags": []}, {name: f"http://{address}" for name, address in plain.items()})
        assert copies.voters() == {name: f"http://{address}" for name, address in plain.items()}


def test_copies_that_have_stopped_keep_their_protocol_and_their_own_reasons(root, tmp_path, copies):
    copies.clients["a"].put("k", "v")
    for block in copies.blocks.values():
        block.close()
    with pytest.raises(SettingsConflict, match="would cut off the member"):
        copies.attach("a", copies.peers, tls=PeerTls(ca="ca", certificate="certificate", key="key"))
    for name in "bc":
        shutil.rmtree(root / name)
    for name in "abc":
        copies.attach(name, copies.peers)

    def reason(name):
        with pytest.raises(TimeoutError) as raised:
            member(root / name, copies.peers, name, timeout=0.1).__enter__()
        return str(raised.value)

    until(lambda: re.search("there is no data in .* restore a backup", reason("b")), "b gives its reason and advice")
    until(lambda: "has no usable data" in reason("a"), "a gives its reason")
