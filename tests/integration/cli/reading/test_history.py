"""`raftctl history` with real members of raftkv and etcd.

Guarantees: complete-reads.
"""

import asyncio
import json
import random
import re
import signal
import subprocess
import urllib.request
from pathlib import Path

import pytest

from raftkv.admin.browse.history import History
from raftkv.client import AsyncClient, Client
from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.support.programs import stand_in
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, environment
from tests.support.programs.servers import KINDS, serve

SINGLE_READS = 20


@pytest.mark.parametrize("kind", KINDS)
def test_the_last_line_says_where_the_history_ends(kind: str, tmp_path: Path) -> None:
    with serve(kind, tmp_path) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        keys = Keys(endpoint, client, "/")

        def history(*flags: str) -> list[str]:
            return keys.lines(keys.run("history", "/k", *flags))

        assert history() == ["k has never existed."]
        keys.put(k="a\nb", kk="beside it")
        keys.put(k="a\n\x1b")
        keys.delete("k")
        keys.put(k="again")
        assert history() == [
            *("--- devnull", "+++ k\trevision 6", "@@ -0,0 +1 @@", "+again"),
            *("--- k\trevision 4", "+++ devnull\trevision 5", "@@ -1,2 +0,0 @@", "-a", r"-\x1b"),
            *("--- k\trevision 2", "+++ k\trevision 4", "@@ -1,2 +1,2 @@", " a", "-b", r"+\x1b"),
            *("--- devnull", "+++ k\trevision 2", "@@ -0,0 +1,2 @@", "+a", "+b"),
            "4 changes. The history is complete.",
        ]
        assert history("--limit=1")[3:] == ["+again", "1 change. Any earlier ones are omitted because of --limit."]
        keys.delete("k")
        keys.put(other="")
        for revision, ending in (
            (4, "4 changes. At least 1 earlier version was removed by the compaction at revision 4."),
            (5, "3 changes. The earlier versions were removed by the compaction at revision 5."),
            (
                6,
                "2 changes, back to the key's creation. If it existed before, that was removed by the compaction at "
                "revision 6.",
            ),
            (8, "k has not existed since the compaction at revision 8."),
        ):
            client.admin.compact(revision)
            assert history()[-1] == ending


def test_json_is_compared_line_by_line(keys: Keys) -> None:
    for value in ('{"limit":1.10,"tags":[]}', '{"limit":1.20,"tags":[]}', '{"limit": 1.20,"tags":[]}'):
        keys.put(k=value)
    output = keys.run("history", keys.prefix + "k").stdout.decode()
    assert '\n {\n-  "limit": 1.10,\n+  "limit": 1.20,\n   "tags": []\n }\n' in output
    assert '\n+{"limit": 1.20,"tags":[]}\n' in output


def test_objects_are_compared_as_yaml_and_printed_for_jq(keys: Keys) -> None:
    gadget = {"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"name": "g"}}
    for size in (1, 2):
        keys.put(g=json.dumps(gadget | {"size": size}))
    keys.delete()
    assert "\n-size: 1\n+size: 2\n" in keys.run("history", keys.prefix + "g").stdout.decode()
    decoded = keys.run("history", keys.prefix + "g", "-w", "decoded")
    events = list(map(json.loads, decoded.stdout.splitlines()))
    assert [(one["type"], one.get("value", {}).get("size")) for one in events] == [
        ("DELETE", None),
        ("PUT", 2),
        ("PUT", 1),
    ]
    assert decoded.stderr.startswith("3 changes")
    plain = keys.run("history", keys.prefix + "g", "-w", "json")
    assert (plain.status, plain.stderr) == (0, decoded.stderr)
    changes = [json.loads(line)["Events"][0] for line in plain.stdout.splitlines()]
    assert [one["kv"]["mod_revision"] for one in changes] == [one["mod_revision"] for one in events]


async def test_random_histories_are_found_after_any_compaction(keys: Keys) -> None:
    rng, key = random.Random(1), keys.prefix + "k"
    changes: list[tuple[int, bytes | None]] = []
    for number in range(60):
        if changes and changes[-1][1] is not None and rng.random() < 0.3:
            keys.client.delete(key)
            changes.append((keys.revision(), None))
        elif rng.random() < 0.7:
            changes.append((keys.client.put(key, b"%d" % number), b"%d" % number))
        else:
            keys.put(other="")
    async with AsyncClient(keys.endpoint, timeout=CALL_SECONDS) as client:
        for compacted in range(changes[0][0], keys.revision() + 1, 7):
            await client.admin.compact(compacted)
            # The version that was current at the compacted revision is retained.
            current = [change for change in changes if change[0] <= compacted][-1]
            retained = [one for one in changes if one[0] >= compacted or (one == current and one[1] is not None)]
            history = History(client, key.encode(), CALL_SECONDS)
            found = [event async for event in history.changes()]
            assert [(event.revision, event.item and event.item.value) for event in found] == retained[::-1]
            assert [event.previous for event in found] == [*(event.item for event in found[1:]), None]
            assert (history.compacted_revision, history.confirmed) == (compacted, True)


@ALSO_ON_ETCD
def test_a_long_history_needs_few_reads_and_omits_nothing(keys: Keys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftctl.reading.changes.SINGLE_READS", SINGLE_READS)
    rng, key = random.Random(2), keys.prefix + "k"
    revisions = [keys.put(k="first")]
    for number in range(4 * SINGLE_READS):
        keys.put(other="")
        deleted = rng.random() < 0.1 and keys.client.delete(key)
        revisions.append(keys.revision() if deleted else keys.put(k=str(number)))

    async def singly() -> list[tuple]:
        async with AsyncClient(keys.endpoint, timeout=CALL_SECONDS) as client:
            return [
                (event.revision, event.deleted, event.previous and event.previous.revision)
                async for event in History(client, key.encode(), CALL_SECONDS).changes()
            ]

    def reads() -> float:
        with urllib.request.urlopen(f"http://{keys.endpoint}/metrics", timeout=CALL_SECONDS) as page:
            counts = re.findall(r'^grpc_server_started_total\{.*"Range".*\} (\S+)', page.read().decode(), re.M)
        return sum(map(float, counts))

    for compacted in (0, *(revision + beyond for revision in revisions[5:40:17] for beyond in (0, 1))):
        if compacted:
            keys.client.admin.compact(compacted)
        before = reads()
        lines = keys.run("history", key, "-w", "json").stdout.splitlines()
        assert SINGLE_READS / 2 < reads() - before < 2 * SINGLE_READS
        events = (json.loads(line)["Events"][0] for line in lines)
        found = [
            (one["kv"]["mod_revision"], "type" in one, one.get("prev_kv", {}).get("mod_revision")) for one in events
        ]
        # raftctl runs in this process, and starts a loop of its own.
        with asyncio.Runner() as runner:
            assert found == runner.run(singly())
        assert compacted or [revision for revision, _, _ in found] == revisions[::-1]


async def test_a_compaction_during_the_history_is_reported(keys: Keys) -> None:
    revisions = [keys.put(k=str(number)) for number in range(5)]
    async with AsyncClient(keys.endpoint, timeout=CALL_SECONDS) as client:
        history = History(client, keys.prefix.encode() + b"k", CALL_SECONDS)
        changes = history.changes()
        found = [await anext(changes)]
        await client.admin.compact(revisions[-1])
        found += [event async for event in changes]
    assert ([event.revision for event in found], history.compacted_revision) == (revisions[:2:-1], revisions[-1])


def test_ctrl_c_ends_a_history_that_nobody_reads(keys: Keys) -> None:
    for letter in "ab":
        keys.put(k=letter * 60_000)
    command = [stand_in.raftctl(), "--endpoints", keys.endpoint, *LONG_TIMEOUTS, "history"]
    with subprocess.Popen(
        [*command, keys.prefix + "k"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment()
    ) as process:
        try:
            # The first diff is larger than the pipe, so raftctl is still writing it.
            assert process.stdout.read(3) == b"---"
            process.send_signal(signal.SIGINT)
            assert (process.wait(CALL_SECONDS), process.stderr.read()) == (-signal.SIGINT, b"")
        finally:
            process.kill()
