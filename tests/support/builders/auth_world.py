"""A store with authentication enabled, and a user with few permissions."""

import random
from typing import Any

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import auth_pb2, log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.driver import proposals as p
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.responder import Responder
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth import Caller
from raftkv.store.auth.authorizer import Authorizer
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.budgets import read_scheduler, unlimited_budget
from tests.support.builders.store_steps import apply_put

READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


class RestrictedUser:
    """A user `u` who may read and write `own`, and only write `drop`. Lease 1 has a key of another user."""

    def __init__(self) -> None:
        store = Store(Backend())
        pending = p.Proposals(None, 1, random.Random(1), timeout_seconds=7.0, memory=unlimited_budget())  # type: ignore[arg-type]
        self.state = ReplicatedState(
            store, Membership(store), Responder(pending, HeaderEncoder(1, 1), scheduler=read_scheduler())
        )
        self.auth, self.leases = self.state.auth, self.state.leases
        self.auth.user_add(pb.AuthUserAddRequest(name="root"), b"")
        self.auth.user_grant_role("root", "root")
        self.auth.role_add("r")
        for kind, key in ((READWRITE, b"own"), (WRITE, b"drop")):
            permission = auth_pb2.Permission(permType=kind, key=key)
            self.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="r", perm=permission))
        self.auth.user_add(pb.AuthUserAddRequest(name="u"), b"")
        self.auth.user_grant_role("u", "r")
        self.leases.grant(1, 60)
        self.leases.grant(2, 60)
        apply_put(store, pb.PutRequest(key=b"secret", value=b"s", lease=1))
        apply_put(store, pb.PutRequest(key=b"own", value=b"mine", lease=2))
        self.store = store
        self.auth.enable()

    @property
    def authorizer(self) -> Authorizer:
        return self.state.authorizer

    def caller(self, user: str = "u") -> Caller:
        return Caller(user, self.auth.revision)

    def allows(self, **operation: Any) -> bool:
        """Return whether user `u` is allowed an operation, such as `put=…` or `txn=…`."""
        proposal = log_pb2.Proposal(**operation)
        proposal.caller.user, proposal.caller.revision = "u", self.auth.revision
        try:
            finish(self.authorizer.check_proposal(proposal.WhichOneof("operation") or "", proposal))
        except errors.PermissionDenied:
            return False
        return True
