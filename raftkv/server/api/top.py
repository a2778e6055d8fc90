"""The response to `Members.Top`: estimates from the samples of calls, and a count of the watchers."""

from collections import defaultdict
from collections.abc import Mapping
from random import Random

from raftkv.load.tasks import OPERATION_COST, SORT_COST, Task, batches
from raftkv.pb.members_pb2 import Activity, TopRequest, TopResponse
from raftkv.server.interceptors.call_ends import SEPARATOR, client_label
from raftkv.server.interceptors.request_keys import MAX_KEY_BYTES
from raftkv.server.interceptors.samples import HISTORY_SECONDS, Samples
from raftkv.store.watch.stream import Watcher, WatchStream
from raftkv.transport.grpc import Context

MAX_WATCHING_CLIENTS = 2000
"""Maximum number of clients whose watchers are reported. Those with the fewest are left out."""
MAX_WATCHED_KEYS = 2000
"""Number of watchers above which their keys are sampled. The total of each client remains exact."""


def report(samples: Samples, streams: Mapping[WatchStream, Context], request: TopRequest) -> Task[list[bytes]]:
    """Return the chunks of a TopResponse without its header."""
    now, until = samples.clock(), request.until_seconds
    since = min(request.seconds or HISTORY_SECONDS, HISTORY_SECONDS, now - samples.began)
    totals = {Activity.WATCHERS: (yield from _count_watchers({} if until else streams, samples.rng))}
    for measure, sampler in (
        (Activity.CALLS, samples.calls),
        (Activity.WRITES, samples.writes),
        (Activity.WRITTEN_BYTES, samples.written_bytes),
        (Activity.READ_BYTES, samples.read_bytes),
        (Activity.GRANTS, samples.grants),
        (Activity.FAILURES, samples.failures),
    ):
        amounts = totals[measure] = defaultdict(float)
        for estimates in sampler.estimates(now - since, now - until):
            for label, amount in estimates:
                amounts[label] += amount
            yield len(estimates)
    chunks = [TopResponse(seconds=max(since - until, 0)).SerializeToString()]
    for measure, amounts in totals.items():
        for labels in batches(list(amounts)):
            part = TopResponse()
            for label in labels:
                host, user, key = label.split(SEPARATOR, 2)
                # A name may have been cut within a character.
                names = {"host": host.decode(errors="ignore"), "user": user.decode(errors="ignore")}
                part.activities.add(measure=measure, key=key, amount=amounts[label], **names)
            chunks.append(part.SerializeToString())
            yield SORT_COST * len(labels)
    return chunks


def _count_watchers(streams: Mapping[WatchStream, Context], rng: Random) -> Task[defaultdict[bytes, float]]:
    """Return the number of watchers by label."""
    by_client: defaultdict[bytes, list[Watcher]] = defaultdict(list)
    for stream in list(streams):
        if stream.watchers and stream in streams:
            by_client[client_label(streams[stream])] += stream.watchers.values()
        yield OPERATION_COST + len(stream.watchers) // 64
    total = sum(map(len, by_client.values()))
    amounts: defaultdict[bytes, float] = defaultdict(float)
    for client in sorted(by_client, key=lambda one: len(by_client[one]))[-MAX_WATCHING_CLIENTS:]:
        watchers = by_client[client]
        count = min(len(watchers), 1 + MAX_WATCHED_KEYS * len(watchers) // total)
        for watcher in rng.sample(watchers, count):
            key, _ = watcher.span
            amounts[client + key[:MAX_KEY_BYTES]] += len(watchers) / count
        yield OPERATION_COST + count
    return amounts
