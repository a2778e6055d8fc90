"""Checks that members hold the same keys, including every acknowledged write."""

from raftkv.client import rpcs
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest
from tests.support.builders.objects import Writers
from tests.support.programs.processes import Cluster, Process


def read_all(member: Process) -> dict[bytes, KeyValue]:
    """Return all keys under /registry from one member, read with raftkv.client."""
    with member.client() as client:
        response = client.call(rpcs.RANGE, RangeRequest(key=b"/registry/", range_end=b"/registry0"))
    return {kv.key: kv for kv in response.kvs}


def check_agreement(running: Cluster) -> dict[bytes, KeyValue]:
    """Check that all members have equal keys, values, revisions, versions and leases, and return them."""
    contents = []
    for member in running.members:
        running.wait_ready(member)
        contents.append(read_all(member))
    for other in contents[1:]:
        assert_equal(other, contents[0])
    return contents[0]


def assert_equal(found: dict[bytes, KeyValue], expected: dict[bytes, KeyValue]) -> None:
    assert found.keys() == expected.keys()
    differing = [key for key, kv in found.items() if kv != expected[key]]
    assert not differing, f"{len(differing)} keys differ, such as {differing[0]!r}"


def check_writes(contents: dict[bytes, KeyValue], writers: Writers) -> None:
    """Check that acknowledged writes are present as acknowledged, and that all others are present completely or not at
    all."""
    for key, written in writers.written.items():
        found = contents.get(key)
        assert found or not written.revision, f"acknowledged key {key!r} is lost"
        if found:
            assert found.value == written.value
            assert 1 <= found.version <= written.attempts
            assert found.mod_revision >= written.revision
            if written.attempts == 1 and written.revision:
                assert found.mod_revision == found.create_revision == written.revision
