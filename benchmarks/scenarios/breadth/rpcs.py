"""The rows that measure the CPU time of a member for gRPC calls."""

from collections.abc import Callable
from typing import Any

import grpc

from benchmarks.scenarios.breadth.row import RAFTKV, Round, Row, Sample, require
from benchmarks.scenarios.breadth.stores import FIRST_REVISION, LEASE, TTL_SECONDS, Store, below, encode
from benchmarks.scenarios.stored_keys import put_in_transactions
from raftkv.pb import rpc_pb2 as pb
from raftkv.system.sockets import reserve_port

FAST, ANY = 1.0, 1.3
"""The limits of the requests that have a fast path, and of any other on many keys."""
COMMIT_SECONDS = 0.12
"""Time to wait after a large write. etcd commits its database every 100 ms."""
TXN_OPERATIONS = 128
PASSWORD = "benchmark"
_ENDLESS = ("Watch.Watch", "Election.Observe", "Health.Watch")
_SORT_FIELDS = {
    "KEY": "key",
    "VALUE": "value",
    "MOD": "mod_revision",
    "CREATE": "create_revision",
    "VERSION": "version",
}

type Fields = Callable[[Store], dict[str, Any]]
"""Prepares one call, which is not measured, and returns the fields of its request."""
type Check = Callable[[Store, Any], object]
"""Returns whether a response is right."""


def _both(name: str, data: str, seconds: Callable[[Store], float], limit: float | None = None) -> Row:
    return Row(f"rpc/{name}", data, lambda now: {"etcd": seconds(now.etcd), RAFTKV: seconds(now.raftkv)}, limit)


def _seconds(store: Store, method: str, fields: Fields, check: Check, calls: int, quiet: float = 0.005) -> float:
    requests = [encode(method, **fields(store)) for _ in range(calls)]
    enough = (lambda response: check(store, response)) if method in _ENDLESS else None
    responses: list[Any] = []
    used = store.cpu_seconds(lambda: responses.extend(store.send(method, one, enough) for one in requests), quiet)
    for response in responses:
        require(check(store, response), store.engine.kind, response)
    return used / calls


def _has_header(_: Store, response: Any) -> object:
    return response.header.member_id


def _nothing(_: Store) -> dict[str, Any]:
    return {}


def _small(
    name: str, fields: Fields = _nothing, check: Check = _has_header, data: str = "small-writes", part: int = 1
) -> Row:
    """Return a row for a request whose cost should not depend on the store. It is sent `calls / part` times."""
    method = name.partition("/")[0]

    def seconds(store: Store) -> float:
        _seconds(store, method, fields, check, 1, quiet=0)
        return _seconds(store, method, fields, check, max(1, store.calls // part))

    return _both(name, data, seconds)


def _read(name: str, data: str, fields: Fields, check: Check, limit: float = ANY) -> Row:
    method = name.partition("/")[0]
    return _both(name, data, lambda store: _seconds(store, method, fields, check, store.repeats), limit)


def _write(name: str, fields: Fields, check: Check, data: str = "bulk-writes") -> Row:
    method = name.partition("/")[0]
    return _both(name, data, lambda store: _seconds(store, method, fields, check, 1, COMMIT_SECONDS), ANY)


def _own(method: str, fields: Fields, check: Check) -> Row:
    """Return a row for an RPC that etcd lacks."""

    def measure(now: Round) -> Sample:
        status = now.once("Status", lambda: _seconds(now.etcd, "Maintenance.Status", _nothing, _has_header, calls))
        return {"etcd's Status": status, RAFTKV: _seconds(now.raftkv, method, fields, check, calls)}

    calls = 20
    return Row(f"rpc/{method}", "small", measure)


# Keys


def _has_all(store: Store, kvs: Any) -> bool:
    return len(kvs) == len(store.keys) and {one.key: one.value for one in kvs} == store.keys


def _range(name: str, data: str = "small", limit: float = ANY, /, **options: Any) -> Row:
    """Return a row for a range of all keys, whose options exclude none unless they are a limit or `count_only`."""

    def check(store: Store, response: Any) -> bool:
        found = response.range_response if name.startswith("KV.RangeStream") else response
        wanted = 0 if options.get("count_only") else min(options.get("limit", store.size), len(store.keys))
        order = [getattr(one, _SORT_FIELDS[options.get("sort_target", "KEY")]) for one in found.kvs]
        return (
            (found.count, len({one.key for one in found.kvs})) == (len(store.keys), wanted)
            and order == sorted(order, reverse=options.get("sort_order") == "DESCEND")
            and all(one.value == (b"" if options.get("keys_only") else store.keys[one.key]) for one in found.kvs)
        )

    return _read(name, data, lambda store: below(store.prefix) | options, check, limit)


def _past(store: Store) -> dict[str, Any]:
    return below(store.prefix) | {"revision": store.member.channel.revision() // 2 + 1}


def _watch(name: str, data: str, **options: Any) -> Row:
    def check(store: Store, response: Any) -> bool:
        if len(response.events) != store.events:
            return False
        revisions = [event.kv.mod_revision for event in response.events]
        previous = sum(event.HasField("prev_kv") for event in response.events)
        return (
            revisions == sorted(revisions)
            and {event.kv.key: event.kv.value for event in response.events} == store.keys
            and previous == (store.events - len(store.keys) if options.get("prev_kv") else 0)
        )

    return _read(f"Watch.Watch/{name}", data, lambda store: watch_request(store, **options), check, FAST)


def watch_request(store: Store, **options: Any) -> dict[str, Any]:
    """Return the fields of a request for all changes of the store's keys."""
    return {"create_request": below(store.prefix) | {"start_revision": FIRST_REVISION} | options}


def _watch_one_key(store: Store) -> dict[str, Any]:
    return {"create_request": {"key": store.key, "start_revision": FIRST_REVISION}}


def _put(store: Store, **options: Any) -> dict[str, Any]:
    return {"key": store.new_prefix(), "value": store.keys[store.key], **options}


def _existing(store: Store, **options: Any) -> dict[str, Any]:
    fields = _put(store)
    store.call("KV.Put", **fields)
    return {"key": fields["key"], **options}


def _txn_of_puts(store: Store) -> dict[str, Any]:
    return {"success": [{"request_put": _put(store)} for _ in range(TXN_OPERATIONS)]}


def _compare_and_put(store: Store) -> dict[str, Any]:
    put = _put(store)
    return {"compare": [{"key": put["key"], "target": "MOD", "mod_revision": 0}], "success": [{"request_put": put}]}


def _compare_all(**comparison: Any) -> Fields:
    return lambda store: {"compare": [below(store.prefix) | {"result": "GREATER"} | comparison]}


def _overwritten(store: Store) -> dict[str, Any]:
    store.copy(prefix=store.prefix)
    return {"revision": store.member.channel.revision(), "physical": True}


def _succeeded(_: Store, response: Any) -> object:
    return response.succeeded


def _deleted_all(store: Store, response: Any) -> object:
    return response.deleted == len(store.keys)


def _has_value(store: Store, kv: Any) -> object:
    return kv.value == store.keys[store.key]


_KEYS = [
    _small("KV.Range/one-key", lambda s: {"key": s.key}, lambda s, r: _has_value(s, r.kvs[0]), "small"),
    _small("KV.Range/serializable", lambda s: {"key": s.key, "serializable": True}, lambda s, r: r.count, "small"),
    _range("KV.Range/all"),
    _range("KV.Range/large-values", "large"),
    _range("KV.Range/many-versions", "history"),
    _range("KV.Range/keys-only", keys_only=True),
    _range("KV.Range/count-only", count_only=True),
    _range("KV.Range/limit", limit=500),
    _range("KV.Range/descending", sort_order="DESCEND"),
    _range("KV.Range/descending,limit", sort_order="DESCEND", limit=1),
    _range("KV.Range/by-value", "small", FAST, sort_order="ASCEND", sort_target="VALUE"),
    _range("KV.Range/by-value,limit", "small", FAST, sort_order="ASCEND", sort_target="VALUE", limit=10),
    _range("KV.Range/by-value,large-values", "large", FAST, sort_order="ASCEND", sort_target="VALUE"),
    _range("KV.Range/by-mod", sort_order="DESCEND", sort_target="MOD"),
    _range("KV.Range/by-create,limit", sort_order="ASCEND", sort_target="CREATE", limit=1),
    _range("KV.Range/by-version", sort_order="ASCEND", sort_target="VERSION"),
    _range("KV.Range/revision-filters", min_mod_revision=1, max_create_revision=2**62),
    _read("KV.Range/old-revision", "history", _past, lambda s, r: {one.key for one in r.kvs} == s.keys.keys()),
    _range("KV.RangeStream/all"),
    _range("KV.RangeStream/large-values", "large"),
    _range("KV.RangeStream/keys-only", keys_only=True),
    _small("KV.Put", _put),
    _small("KV.Put/prev-kv", lambda s: _existing(s, prev_kv=True), lambda s, r: _has_value(s, r.prev_kv)),
    _small("KV.Put/ignore-value", lambda s: _existing(s, ignore_value=True)),
    _small("KV.Put/lease", lambda s: _put(s, lease=s.grant())),
    _small("KV.Put/1MB", lambda s: _put(s, value=bytes(range(250)) * 4000), part=40),
    _small("KV.DeleteRange/one-key", _existing, lambda s, r: r.deleted == 1),
    _write("KV.DeleteRange/all", lambda s: below(s.copy()), _deleted_all),
    _write(
        "KV.DeleteRange/prev-kv",
        lambda s: below(s.copy()) | {"prev_kv": True},
        lambda s, r: sorted(one.value for one in r.prev_kvs) == sorted(s.keys.values()),
    ),
    _small("KV.Txn/compare-and-put", _compare_and_put, _succeeded),
    _small("KV.Txn/128-puts", _txn_of_puts, lambda s, r: len(r.responses) == TXN_OPERATIONS, part=10)._replace(
        limit=ANY
    ),
    _read("KV.Txn/compare-versions", "small", _compare_all(target="VERSION", version=0), _succeeded),
    _read("KV.Txn/compare-values", "small", _compare_all(target="VALUE", value=b""), _succeeded),
    _read(
        "KV.Txn/range",
        "small",
        lambda s: {"success": [{"request_range": below(s.prefix)}]},
        lambda s, r: _has_all(s, r.responses[0].response_range.kvs),
    ),
    _write(
        "KV.Txn/put-and-range",
        lambda s: {"success": [{"request_put": _put(s)}, {"request_range": below(s.prefix)}]},
        lambda s, r: _has_all(s, r.responses[1].response_range.kvs),
    ),
    _write("KV.Compact", _overwritten, lambda s, r: s.read(s.prefix) == s.keys, "compactions"),
    _small("Watch.Watch/create", lambda s: {"create_request": {"key": s.key}}, lambda s, r: r.created, "small"),
    _watch("old-revision", "small"),
    _watch("old-revision,single-puts", "singles"),
    _watch("old-revision,large-values", "large"),
    _watch("old-revision,prev-kv", "history", prev_kv=True),
    _watch("old-revision,fragment", "large", fragment=True),
    _read("Watch.Watch/old-revision,one-key", "small", _watch_one_key, lambda s, r: len(r.events) == 1, FAST),
]


# Leases, locks and elections


def _lease(store: Store) -> dict[str, Any]:
    return {"ID": store.grant()}


def _lease_of_many(store: Store) -> dict[str, Any]:
    """Attach a tenth as many keys as the store has. With all of them, etcd's request may time out."""
    lease = store.grant()
    puts = (pb.PutRequest(key=b"/revoked/%d" % number, lease=lease) for number in range(store.size // 10))
    put_in_transactions(store.member.channel, puts)
    return {"ID": lease}


def _contender(store: Store) -> dict[str, Any]:
    return {"name": store.new_prefix(), "lease": store.grant()}


def _leader(store: Store) -> Any:
    return store.call("Election.Campaign", **_contender(store), value=b"leader").leader


def _is_leader(_: Store, response: Any) -> object:
    return response.kv.value == b"leader"


_LEASES = [
    _small("Lease.LeaseGrant", lambda s: {"TTL": TTL_SECONDS}, lambda s, r: r.ID),
    _small("Lease.LeaseRevoke", _lease),
    _write("Lease.LeaseRevoke/many-keys", _lease_of_many, lambda s, r: not s.read(b"/revoked/")),
    _small("Lease.LeaseKeepAlive", lambda s: {"ID": LEASE}, lambda s, r: r.TTL == TTL_SECONDS, "leased"),
    _small("Lease.LeaseTimeToLive", lambda s: {"ID": LEASE}, lambda s, r: r.grantedTTL == TTL_SECONDS, "leased"),
    _read(
        "Lease.LeaseTimeToLive/keys",
        "leased",
        lambda s: {"ID": LEASE, "keys": True},
        lambda s, r: sorted(r.keys) == sorted(s.keys),
        FAST,
    ),
    _read("Lease.LeaseLeases", "leases", _nothing, lambda s, r: len({one.ID for one in r.leases}) == len(s.keys)),
    _small("Lock.Lock", _contender, lambda s, r: r.key, part=2),
    _small("Lock.Unlock", lambda s: {"key": s.call("Lock.Lock", **_contender(s)).key}, part=2),
    _small("Election.Campaign", _contender, lambda s, r: r.leader.key, part=2),
    _small("Election.Proclaim", lambda s: {"leader": _leader(s), "value": b"new"}, part=2),
    _small("Election.Leader", lambda s: {"name": _leader(s).name}, _is_leader, part=2),
    _small("Election.Observe", lambda s: {"name": _leader(s).name}, _is_leader, part=2),
    _small("Election.Resign", lambda s: {"leader": _leader(s)}, part=2),
]


# Maintenance and membership


def _hash_kv(name: str, data: str, limit: float) -> Row:
    def measure(now: Round) -> Sample:
        expected = now.etcd.call("Maintenance.HashKV").hash
        etcd, raftkv = (
            _seconds(store, "Maintenance.HashKV", _nothing, lambda _, found: found.hash == expected, store.repeats)
            for store in (now.etcd, now.raftkv)
        )
        return {"etcd": etcd, RAFTKV: raftkv}

    return Row(f"rpc/Maintenance.HashKV/{name}", data, measure, limit)


def _holds_all(store: Store, response: Any) -> bool:
    return len(response) > sum(map(len, store.keys.values()))


def _snapshot(store: Store) -> float:
    parts: list[bytes] = []
    path = "/etcdserverpb.Maintenance/Snapshot"
    used = store.cpu_seconds(lambda: parts.extend(store.member.channel.stream(path, b"", 300)))
    require(_holds_all(store, b"".join(parts)), store.engine.kind, "the snapshot is smaller than the values")
    return used


def _is_refused(store: Store, method: str, **fields: Any) -> None:
    try:
        found = store.call(method, **fields)
    except grpc.RpcError as error:
        require(error.code() != grpc.StatusCode.UNAVAILABLE, store.engine.kind, error)
    else:
        require(False, store.engine.kind, found)


def _repeated(part: int, work: Callable[[Store], object]) -> Callable[[Store], float]:
    """Return a measurement of calls that depend on each other."""

    def seconds(store: Store) -> float:
        calls = max(1, store.calls // part)
        return store.cpu_seconds(lambda: [work(store) for _ in range(calls)]) / calls

    return seconds


def _change_members(store: Store) -> None:
    """Add a learner that never starts, move it, fail to promote it, and remove it."""
    with reserve_port() as first, reserve_port() as second:
        old, new = ([f"http://127.0.0.1:{one.getsockname()[1]}"] for one in (first, second))
        learner = store.call("Cluster.MemberAdd", peerURLs=old, isLearner=True).member.ID
        store.call("Cluster.MemberUpdate", ID=learner, peerURLs=new)
        _is_refused(store, "Cluster.MemberPromote", ID=learner)
        left = store.call("Cluster.MemberRemove", ID=learner).members
    require(len(left) == 1, store.engine.kind, left)


def _itself(store: Store) -> int:
    return store.member.channel.status().leader


def _members(store: Store) -> dict[str, Any]:
    return {"members": store.call("Cluster.MemberList").members, "dry_run": True}


_MAINTENANCE = [
    _small("Maintenance.Status", check=lambda s, r: r.leader, data="small"),
    _small("Maintenance.Alarm", check=lambda s, r: not r.alarms),
    _hash_kv("small-values", "small", FAST),
    _hash_kv("large-values", "large", ANY),
    _hash_kv("many-versions", "history", FAST),
    _read("Maintenance.Hash", "small", _nothing, lambda s, r: r.hash),
    _both("Maintenance.Snapshot/small-values", "small", _snapshot, ANY),
    _both("Maintenance.Snapshot/large-values", "large", _snapshot, ANY),
    _write("Maintenance.Defragment", _nothing, lambda s, r: s.read(s.prefix) == s.keys, "compactions"),
    _small("Maintenance.MoveLeader/to-itself", lambda s: {"targetID": _itself(s)}, lambda s, r: _itself(s)),
    _both(
        "Maintenance.Downgrade/refused",
        "small",
        _repeated(1, lambda store: _is_refused(store, "Maintenance.Downgrade", version="2.0")),
    ),
    _small("Cluster.MemberList", check=lambda s, r: len(r.members) == 1, data="small"),
    _both(
        "Cluster.MemberAdd+Cluster.MemberUpdate+Cluster.MemberPromote+Cluster.MemberRemove",
        "small-writes",
        _repeated(40, _change_members),
    ),
    _small("Health.Check", check=lambda s, r: r.status == r.SERVING, data="small"),
    _small("Health.Watch", check=lambda s, r: r.status == r.SERVING, data="small"),
    _small("Health.List", check=lambda s, r: r.statuses, data="small"),
    _own("Members.Reconcile", _members, lambda s, r: not r.remaining),
    _own("Members.Relay", _nothing, lambda s, r: r.response),
    _own("Members.Top", _nothing, _has_header),
    _own("Backup.Timeline", _nothing, _has_header),
    _own(
        "ServerReflection.ServerReflectionInfo",
        lambda s: {"list_services": "*"},
        lambda s, r: r.list_services_response.service,
    ),
]


# Users and roles


def _name(store: Store) -> str:
    return f"name-{store.number()}"


def _user(store: Store) -> str:
    name = _name(store)
    store.call("Auth.UserAdd", name=name, options={"no_password": True})
    return name


def _role(store: Store) -> str:
    name = _name(store)
    store.call("Auth.RoleAdd", name=name)
    return name


def _user_with_role(store: Store) -> dict[str, Any]:
    user, role = _user(store), _role(store)
    store.call("Auth.UserGrantRole", user=user, role=role)
    return {"name": user, "role": role}


def _permitted_role(store: Store) -> dict[str, Any]:
    role = _role(store)
    store.call("Auth.RoleGrantPermission", name=role, perm=below(store.prefix))
    return {"role": role}


def _user_with_password(store: Store) -> dict[str, Any]:
    fields = {"name": _name(store), "password": PASSWORD}
    store.call("Auth.UserAdd", **fields)
    return fields


def _log_in(store: Store) -> float:
    def work() -> None:
        store.call("Auth.AuthEnable")
        token = store.call("Auth.Authenticate", name="root", password=PASSWORD).token
        store.send("Auth.AuthDisable", b"", token=token)

    if "root" not in store.call("Auth.UserList").users:
        store.call("Auth.UserAdd", name="root", password=PASSWORD)
        store.call("Auth.RoleAdd", name="root")
        store.call("Auth.UserGrantRole", user="root", role="root")
    return store.cpu_seconds(work)


def _listed(method: str, add: Callable[[Store], str], field: str) -> Row:
    def fields(store: Store) -> dict[str, Any]:
        for _ in range(store.size // 100 - len(getattr(store.call(method), field))):
            add(store)
        return {}

    return _small(method, fields, lambda s, r: len(getattr(r, field)) == s.size // 100, "compactions", part=10)


_AUTH = [
    _small("Auth.AuthStatus", check=lambda s, r: not r.enabled),
    _both("Auth.AuthEnable+Auth.Authenticate+Auth.AuthDisable", "small-writes", _log_in),
    _small("Auth.UserAdd", lambda s: {"name": _name(s), "options": {"no_password": True}}, part=4),
    _small("Auth.UserChangePassword", _user_with_password, part=100),
    _small("Auth.UserGet", lambda s: {"name": _user_with_role(s)["name"]}, lambda s, r: len(r.roles) == 1, part=4),
    _listed("Auth.UserList", _user, "users"),
    _small("Auth.UserGrantRole", lambda s: {"user": _user(s), "role": _role(s)}, part=4),
    _small("Auth.UserRevokeRole", _user_with_role, part=4),
    _small("Auth.UserDelete", lambda s: {"name": _user(s)}, part=4),
    _small("Auth.RoleAdd", lambda s: {"name": _name(s)}, part=4),
    _small("Auth.RoleGet", _permitted_role, lambda s, r: len(r.perm) == 1, part=4),
    _listed("Auth.RoleList", _role, "roles"),
    _small("Auth.RoleGrantPermission", lambda s: {"name": _role(s), "perm": below(s.prefix)}, part=4),
    _small("Auth.RoleRevokePermission", lambda s: _permitted_role(s) | below(s.prefix), part=4),
    _small("Auth.RoleDelete", lambda s: {"role": _role(s)}, part=4),
]

ROWS = [*_KEYS, *_LEASES, *_MAINTENANCE, *_AUTH]
