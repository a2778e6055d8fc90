"""The restore benchmark: the CPU time from a snapshot file with many small keys to a member that serves them."""

import random
import resource
import shutil
from pathlib import Path

from benchmarks.clients.grpc_channel import Channel
from benchmarks.scenarios.restart import PREFIX
from benchmarks.scenarios.stored_keys import SMALL, check_count, put_in_transactions
from benchmarks.servers.contenders import ETCD
from benchmarks.servers.engines import Engine, settle
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import HASH_KV, SNAPSHOT
from tests.support.programs import etcd_build

CALL_SECONDS = 300.0
MEMBER_FLAGS = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")


def save(engine: Engine, count: int, file: Path) -> int:
    """Store keys of 256 B, and save a snapshot. Return the result of HashKV.

    Raises:
        CheckFailed: some keys are missing.
    """
    channel = engine.leader().channel
    # A real cluster does not write its keys in ascending order. That order is cheaper to index, especially for etcd.
    numbers = random.Random(0).sample(range(count), count)
    put_in_transactions(channel, (pb.PutRequest(key=PREFIX + b"%09d" % number, value=SMALL) for number in numbers))
    check_count(channel, PREFIX, count)
    with file.open("wb") as saved:
        saved.writelines(
            pb.SnapshotResponse.FromString(part).blob for part in channel.stream(SNAPSHOT, b"", CALL_SECONDS)
        )
    return _hash(channel)


def restore(engine: Engine, file: Path, expected_hash: int) -> float:
    """Replace the data of the only member with a snapshot. Return the CPU seconds of the restore and the start.

    Raises:
        CheckFailed: the restore fails, or HashKV then returns another hash.
        EngineError: the member does not start.
    """
    (member,) = engine.members
    member.kill()
    shutil.rmtree(member.process.data)
    tool = (etcd_build.find("etcdutl"),) if engine.contender is ETCD else engine.contender.client
    flags = [f"{flag}={member.process.flag(flag)}" for flag in MEMBER_FLAGS]
    before = _children_cpu_seconds()
    done = engine.contender.run([*tool, "snapshot", "restore", str(file), *flags])
    seconds = _children_cpu_seconds() - before
    if done.returncode:
        raise CheckFailed(f"the restore failed: {done.stderr.decode().strip()}")
    member.restart()
    settle(engine)
    seconds += engine.cpu_seconds()
    if (found := _hash(member.channel)) != expected_hash:
        raise CheckFailed(f"the source had the hash {expected_hash}, but the restored member has {found}")
    return seconds


def _hash(channel: Channel) -> int:
    return pb.HashKVResponse.FromString(channel.call(HASH_KV, b"", CALL_SECONDS)).hash


def _children_cpu_seconds() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
