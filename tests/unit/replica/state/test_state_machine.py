"""Restoring the replicated state from a snapshot."""

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.replica.state.alarms import ACTIVATE, NOSPACE
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from tests.support.replica.alone import apply, new_state


def test_restore_replaces_keys_leases_users_members_and_alarms() -> None:
    leader, follower = new_state(Store(Backend())), new_state(Store(Backend()))
    apply(follower, lease_grant=rpc_pb2.LeaseGrantRequest(ID=8, TTL=60))
    apply(leader, lease_grant=rpc_pb2.LeaseGrantRequest(ID=7, TTL=60))
    apply(leader, put=rpc_pb2.PutRequest(key=b"a", lease=7))
    apply(leader, user_add=rpc_pb2.AuthUserAddRequest(name="ann", hashedPassword="AAAA"))
    apply(leader, member_attributes=log_pb2.MemberAttributes(member_id=1, name="one"))
    apply(leader, alarm=rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=1, alarm=NOSPACE))
    received = Store(leader.store.backend)
    follower.restore(received, LeaseStore(received))
    assert (follower.index, list(follower.leases.leases), list(follower.auth.users)) == (5, [7], ["ann"])
    assert follower.membership.get(1).name == "one"
    assert follower.alarms.is_on(NOSPACE, 1)
    assert follower.store.newest(b"a")
    assert not follower.store.leases.exists(8)
    apply(follower, lease_revoke=rpc_pb2.LeaseRevokeRequest(ID=7))
    assert not follower.store.newest(b"a")
