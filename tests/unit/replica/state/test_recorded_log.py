"""A recorded log leads to the recorded states. Otherwise two builds with one cluster version would differ.

Each line of the file is an entry: the start of the state's hash after it, its term, its kind, its data in hexadecimal,
and a comment. Never change a line. To add one, append it with `?` as its hash, and copy the hash from the failure.

Guarantees: rolling-upgrades.
"""

from collections.abc import Iterator

from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.entries import decode_proposals
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.paths import ROOT

LOG = ROOT / "tests/unit/data/recorded_log.txt"


def recorded() -> Iterator[tuple[Entry, str]]:
    for index, line in enumerate(LOG.read_text().splitlines(), 1):
        digest, term, kind, data = line.partition("#")[0].split()
        yield Entry(int(term), index, EntryKind[kind], bytes.fromhex(data)), digest


def operations(entry: Entry) -> list[str]:
    if entry.kind is EntryKind.CONF_CHANGE:
        return [str(log_pb2.ConfChange.FromString(entry.data).WhichOneof("change"))]
    return [proposal.operation for proposal in decode_proposals(entry.data)]


def test_the_log_has_every_kind_of_operation() -> None:
    kinds = log_pb2.Proposal.DESCRIPTOR.oneofs[0], log_pb2.ConfChange.DESCRIPTOR.oneofs[0]
    found = {name for entry, _ in recorded() for name in operations(entry)}
    missing = [field.name for kind in kinds for field in kind.fields if field.name not in found]
    assert not missing, f"append entries with {missing} to {LOG}. A new operation needs a new cluster version"


def test_each_entry_leads_to_the_recorded_state() -> None:
    store = Store(Backend())
    Membership(store).bootstrap(rpc_pb2.Member(ID=one, peerURLs=[f"http://m{one}:2380"]) for one in (1, 2, 3))
    state = ReplicatedState(store, Membership(store))
    for entry, expected in recorded():
        finish(state.apply(entry))
        while store.compaction_step():
            pass
        found = hash_state(store.view(), entry.index).digest.hex()[:16]
        assert found == expected, (
            f"{operations(entry)} in line {entry.index} of {LOG} now leads to the hash {found}, so a rolling upgrade "
            "would corrupt a cluster. Do not change that line: raise the cluster version (SUPPORTED_VERSION), and keep "
            "the old behavior until the new version is in force (CONTRIBUTING.md#cluster-versions)"
        )
