"""The rows that measure the CPU time of raftctl, from the start of its process to its exit."""

import os
import re
import resource
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.scenarios.breadth.row import RAFTKV, Round, Row, Sample, require
from benchmarks.scenarios.breadth.stores import (
    FIRST_REVISION,
    LEASE,
    TIMEOUT_SECONDS,
    VERSIONS,
    Store,
    below,
    count_keys,
)

ANY = 8.0
"""The limit of a command on many keys, unless it has its own or decodes objects."""
TEXTS = ("simple", "json", "fields")
MESSAGES = (*TEXTS, "protobuf")
OBJECTS = ("decoded", "yaml")
_POLL_SECONDS = 0.02
_NAME_BYTES = 9
"""Length of the number at the end of the name of an object, such as `-n0000042`."""

type Words = Sequence[str | bytes | Path]


class Job(NamedTuple):
    """A run of a command. `check` receives its output, and returns whether that and the store are right."""

    words: Words
    check: Callable[[bytes], object]
    stdin: bytes = b""
    endless: bool = False
    """Whether the command is stopped as soon as `check` passes."""


def _run(store: Store, job: Job, output: str = "output") -> float:
    """Return the CPU time of the store's own command-line client. `output` is a file in the store's directory."""
    contender = store.engine.contender
    flags = f"--endpoints={store.member.endpoint}", f"--command-timeout={TIMEOUT_SECONDS}s"
    source, printed, errors = (store.directory / name for name in ("input", output, "errors"))
    source.write_bytes(job.stdin)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with source.open("rb") as stdin, printed.open("wb") as stdout, errors.open("wb") as stderr:
        command, environment = [*contender.client, *flags, *job.words], {**os.environ, **contender.server.environment}
        with subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, env=environment) as process:
            try:
                if job.endless:
                    _await_result(process, printed, job)
                else:
                    require(process.wait(TIMEOUT_SECONDS) == 0, contender.name, errors.read_text())
            finally:
                process.kill()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    require(job.check(printed.read_bytes()), contender.name, errors.read_text() or printed.read_bytes())
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _await_result(process: subprocess.Popen[bytes], output: Path, job: Job) -> None:
    deadline, size = time.monotonic() + TIMEOUT_SECONDS, -1
    while process.poll() is None and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
        previous, size = size, output.stat().st_size
        if size == previous and job.check(output.read_bytes()):
            return


def _rows(
    name: str,
    data: str,
    job: Callable[[Store], Job],
    forms: Sequence[str] = ("simple",),
    limit: float | dict[str, float] | None = ANY,
    *,
    shared: bool = False,
) -> list[Row]:
    """Return a row for each output format. With `shared`, etcdctl has the command, though only in `MESSAGES`."""

    def row(form: str) -> Row:
        def run(store: Store) -> float:
            prepared = job(store)
            return _run(store, prepared._replace(words=["-w", form, *prepared.words]))

        def measure(now: Round) -> Sample:
            if shared and form in MESSAGES:
                return {"etcdctl": run(now.etcd), RAFTKV: run(now.raftkv)}
            # A get would read only a part of a history.
            other = (_get if now.etcd.events == len(now.etcd.keys) else _watch)("-w", "json")(now.etcd)
            seconds = now.once("etcdctl", lambda: median(_run(now.etcd, other) for _ in range(3)))
            return {f"etcdctl {other.words[0]!s} -w json": seconds, RAFTKV: run(now.raftkv)}

        bound = limit.get(form, ANY) if isinstance(limit, dict) else limit
        return Row(f"ctl/{name}" + (f"/{form}" if len(forms) > 1 else ""), data, measure, bound)

    return [row(form) for form in forms]


def _shows(prefix: bytes, count: int) -> Callable[[bytes], bool]:
    return lambda output: count_keys(output, prefix) == count


def _contains(*texts: object) -> Callable[[bytes], bool]:
    """Return a check for texts. Numbers in the output may have thousands separators."""
    return lambda output: all(str(text).encode() in output.replace(b",", b"") for text in texts)


def _get(*flags: str | Path) -> Callable[[Store], Job]:
    return lambda store: Job(["get", store.prefix, "--prefix", *flags], _shows(store.prefix, len(store.keys)))


def _grep(store: Store) -> Job:
    text = "-n00000" if store.prefix == b"/registry/" else "abc"
    found = sum(text.encode() in key or text.encode() in value for key, value in store.keys.items())
    return Job(["get", store.prefix, "--prefix", f"--grep={text}"], _shows(store.prefix, found))


def _objects(store: Store) -> Job:
    names = {key[-_NAME_BYTES:] for key in store.keys}
    return Job(["get", store.prefix, "--prefix"], lambda output: set(re.findall(rb"-n\d{7}", output)) == names)


def _manifests(store: Store) -> Job:
    """Objects that a controller creates are skipped, so only the Deployments are counted."""
    wanted = sum(key.startswith(b"/registry/deployments/") for key in store.keys)
    return Job(["get", store.prefix, "--prefix"], lambda output: output.count(b"\nkind: Deployment\n") == wanted)


def _watch(*flags: str) -> Callable[[Store], Job]:
    def job(store: Store) -> Job:
        words: Words = ("watch", store.prefix, "--prefix", f"--rev={FIRST_REVISION}", *flags)
        return Job(words, lambda output: count_keys(output, store.prefix) >= store.events, endless=True)

    return job


def _watch_previous(store: Store) -> Job:
    shown = _shows(store.prefix, 2 * store.events - len(store.keys))
    return _watch("--prev-kv")(store)._replace(check=shown)


def _delete(*flags: str) -> Callable[[Store], Job]:
    def job(store: Store) -> Job:
        prefix = store.copy()
        shown = _shows(prefix, len(store.keys) if flags else 0)
        return Job(["del", prefix, "--prefix", *flags], lambda output: shown(output) and not store.read(prefix))

    return job


def _delete_nothing(store: Store) -> Job:
    return Job(["del", store.prefix, "--prefix", "--dry-run"], _shows(store.prefix, len(store.keys)))


def _txn(store: Store) -> Job:
    return Job(["txn"], _shows(store.prefix, len(store.keys)), b"\nget %s --prefix\n\n\n" % store.prefix)


def _snapshot(store: Store) -> Path:
    path = store.directory / "snapshot.db"
    if not path.exists():
        _run(store, Job(["snapshot", "save", path], lambda _: path.exists()))
    return path


def _save(store: Store) -> Job:
    path = store.directory / "saved.db"
    path.unlink(missing_ok=True)
    return Job(["snapshot", "save", path], lambda _: path.stat().st_size > sum(map(len, store.keys.values())))


def _restore(store: Store) -> Job:
    target = store.directory / f"restored-{store.number()}"
    return Job(["snapshot", "restore", _snapshot(store), "--data-dir", target], lambda _: any(target.iterdir()))


def _export(store: Store) -> Job:
    return Job(["export", store.prefix], lambda output: output.count(b"\n") == len(store.keys) + 1)


def _exported(store: Store) -> Path:
    path = store.directory / "export.jsonl"
    if not path.exists():
        _run(store, _export(store), path.name)
    return path


def _folder(store: Store) -> Path:
    path = store.directory / "folder"
    if not path.exists():
        for key, value in store.keys.items():
            file = path / key.removeprefix(store.prefix).decode()
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(value)
    return path


def _import(source: Callable[[Store], Path], target: Callable[[Store], bytes], *flags: str) -> Callable[[Store], Job]:
    def job(store: Store) -> Job:
        prefix = target(store)
        wanted = store.read(prefix) if "--dry-run" in flags else store.keys
        words: Words = ("import", source(store), "--dest-prefix", prefix, *flags)
        return Job(words, lambda output: store.read(prefix) == wanted)

    return job


def _changed(store: Store) -> bytes:
    return store.copy(suffix=b"-changed")


def _with_others(store: Store) -> bytes:
    prefix = store.new_prefix()
    store.copy(prefix=prefix + b"other/")
    return prefix


def _revert(*, deleted: bool) -> Callable[[Store], Job]:
    def job(store: Store) -> Job:
        prefix = store.copy()
        revision = store.member.channel.revision()
        if deleted:
            store.call("KV.DeleteRange", **below(prefix))
        else:
            store.copy(prefix=prefix, suffix=b"-changed")
        words = "revert", prefix, "--prefix", f"--rev={revision}", "--yes"
        return Job(words, lambda output: store.read(prefix) == store.keys)

    return job


def _mirror(store: Store) -> Job:
    prefix, count = store.new_prefix(), store.member.channel.count
    words = "make-mirror", "--prefix", store.prefix, "--dest-prefix", prefix, store.member.endpoint
    return Job(words, lambda _: count(prefix) == len(store.keys) and store.read(prefix) == store.keys, endless=True)


def _history(store: Store) -> Job:
    return Job(["history", store.key], lambda output: output.count(b"\n") >= store.events)


def _summary(store: Store) -> Job:
    return Job(["history", store.prefix, "--prefix", "--summary"], _shows(store.prefix, store.events // VERSIONS))


def _folders(store: Store) -> Job:
    return Job(["ls", store.prefix], lambda output: output.count(b"group-") == -(-len(store.keys) // 100))


def _du(store: Store) -> Job:
    return Job(["du"], _contains(len(store.keys)))


def _lease_keys(store: Store) -> Job:
    return Job(["lease", "timetolive", f"{LEASE:x}", "--keys"], _shows(store.prefix, len(store.keys)))


def _lease_list(store: Store) -> Job:
    return Job(["lease", "list"], lambda output: len(output) > 4 * len(store.keys))


def _from_file(job: Callable[[Store], Job]) -> Callable[[Store], Job]:
    return lambda store: (one := job(store))._replace(words=[*one.words, "--from", _snapshot(store)])


_WRITES = "bulk-writes"
ROWS = [
    *_rows("get/one-key", "small", lambda s: Job(["get", s.key], _shows(s.prefix, 1)), limit=None, shared=True),
    *_rows("get", "small", _get(), (*MESSAGES, *OBJECTS), shared=True),
    *_rows("get/large-values", "large", _get(), ("simple", "json"), shared=True),
    *_rows("get/keys-only", "small", _get("--keys-only"), shared=True),
    *_rows("get/by-value", "small", _get("--sort-by=VALUE"), shared=True),
    *_rows("get/stream", "small", _get("--stream"), shared=True),
    *_rows("get/match", "small", _get("--match=*item*")),
    *_rows("get/from-file", "small", _from_file(_get())),
    *_rows("get/objects", "objects", _objects, OBJECTS, None),
    *_rows("get/objects/manifest", "objects", _manifests, ("manifest",), None),
    *_rows("get/grep", "small", _grep, ("simple", "json")),
    *_rows("get/grep/objects", "objects", _grep, limit=None),
    *_rows("watch", "small", _watch(), (*MESSAGES, *OBJECTS), {"simple": 2.5, "json": 3.5, "fields": 2}, shared=True),
    *_rows("watch/single-puts", "singles", _watch(), ("simple", "json"), {"simple": 2.5, "json": 3.5}, shared=True),
    *_rows("watch/prev-kv", "history", _watch_previous, ("simple", "json"), {"simple": 2.5, "json": 3.5}, shared=True),
    *_rows("watch/objects", "objects", _watch(), OBJECTS, None),
    *_rows("del/prev-kv", _WRITES, _delete("--prev-kv"), MESSAGES, shared=True),
    *_rows("del/count", _WRITES, _delete(), limit=None, shared=True),
    *_rows("del/dry-run", "small", _delete_nothing),
    *_rows("txn", "small", _txn, MESSAGES, shared=True),
    *_rows("ls", "small", _folders, ("simple", "json")),
    *_rows("ls/from-file", "small", _from_file(_folders)),
    *_rows("du", "small", _du, ("simple", "table", "json")),
    *_rows("du/from-file", "small", _from_file(_du)),
    *_rows("history", "versions", _history, ("simple", "json", *OBJECTS)),
    *_rows("history/summary", "history", _summary, ("simple", "json")),
    *_rows("history/from-file", "versions", _from_file(_history)),
    *_rows("lease-list", "leases", _lease_list, TEXTS, shared=True),
    *_rows("lease-timetolive", "leased", _lease_keys, TEXTS, shared=True),
    *_rows("export", "small", _export, limit=2.6),
    *_rows("export/large-values", "large", _export, limit=2.6),
    *_rows("export/leases", "leases", _export),
    *_rows("export/from-file", "small", _from_file(_export)),
    *_rows("import", _WRITES, _import(_exported, Store.new_prefix), limit=7),
    *_rows("import/equal", "small", _import(_exported, lambda s: s.prefix), limit=7),
    *_rows("import/overwrite", _WRITES, _import(_exported, _changed, "--overwrite"), limit=7),
    *_rows("import/dry-run", _WRITES, _import(_exported, _changed, "--overwrite", "--dry-run")),
    *_rows("import/delete-new", _WRITES, _import(_exported, _with_others, "--delete-new", "--yes")),
    *_rows("import/folder", _WRITES, _import(_folder, Store.new_prefix)),
    *_rows("import/leases", "lease-writes", _import(_exported, Store.new_prefix)),
    *_rows("revert", _WRITES, _revert(deleted=False)),
    *_rows("revert/deleted", _WRITES, _revert(deleted=True)),
    *_rows("make-mirror", _WRITES, _mirror),
    *_rows("make-mirror/leases", "lease-writes", _mirror),
    *_rows("snapshot-save", "small", _save, shared=True),
    *_rows("snapshot-status", "small", lambda s: Job(["snapshot", "status", _snapshot(s)], _contains(s.size))),
    *_rows("snapshot-restore", "small", _restore),
    *_rows("hashkv", "small", lambda s: Job(["hashkv", _snapshot(s)], _contains(s.call("Maintenance.HashKV").hash))),
]
