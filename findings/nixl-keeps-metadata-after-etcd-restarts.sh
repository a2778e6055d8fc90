#!/usr/bin/env bash
# After a restart of etcd, an agent of NIXL 1.5.1 keeps the metadata that its peer withdraws, and logs nothing.
#
# NIXL logs a watch that fails, but etcd-cpp-apiv3 does not call its callback when the stream breaks, and does not resume
# the watch either. Puts and gets reconnect, so the agent seems healthy. Fetching again does not help, because NIXL
# still has its watcher. Output:
#   without a restart: dropped
#   after a restart: kept, with 0 errors in the log
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
# ETCD may name an etcd 3.7.4 that is already built.
if [ -z "${ETCD:-}" ]; then
    go mod init finding 2>/dev/null
    go get go.etcd.io/etcd/server/v3@v3.7.4
    go build -o etcd go.etcd.io/etcd/server/v3
fi
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile --no-deps nixl-cu12==1.5.1 numpy==2.4.6

cat >agents.py <<'END'
import ctypes, os, re, socket, subprocess, sys, time, urllib.request

with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as two:
    url, peer = (f"http://127.0.0.1:{each.getsockname()[1]}" for each in (one, two))
os.environ.update(NIXL_ETCD_ENDPOINTS=url, UCX_TLS="tcp,self", UCX_NET_DEVICES="lo", NIXL_LOG_LEVEL="WARN")
from nixl_cu12 import nixl_agent


def metric(name):
    try:
        text = urllib.request.urlopen(f"{url}/metrics", timeout=60).read().decode()
    except OSError:
        return None
    return int(re.search(rf"(?m)^{name} (\d+)", text)[1])


def becomes(condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.05)
    return condition()


def start():
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer}"]
    etcd = subprocess.Popen([os.environ.get("ETCD", "./etcd"), *flags], stderr=subprocess.DEVNULL)
    assert becomes(lambda: metric("etcd_server_has_leader"))
    return etcd


etcd = start()
try:
    owner, reader = nixl_agent("owner"), nixl_agent("reader")
    memory = ctypes.create_string_buffer(64)
    owner.register_memory([(ctypes.addressof(memory), 64, 0, "")], "DRAM")
    for restart in (False, True):
        owner.send_local_metadata()
        assert becomes(lambda: metric("etcd_debugging_mvcc_keys_total") == 3 and not metric("etcd_debugging_mvcc_watcher_total"))
        time.sleep(1)
        reader.fetch_remote_metadata("owner")
        assert becomes(lambda: reader.check_remote_metadata("owner") and metric("etcd_debugging_mvcc_watcher_total"))
        if restart:
            etcd.terminate()
            etcd.wait()
            etcd = start()
            time.sleep(10)  # gRPC's pause before it reconnects
            reader.fetch_remote_metadata("owner")
        deletions = metric("etcd_mvcc_delete_total")
        owner.invalidate_local_metadata()
        assert becomes(lambda: metric("etcd_mvcc_delete_total") > deletions)
        print("dropped" if becomes(lambda: not reader.check_remote_metadata("owner"), 15) else "kept", flush=True)
finally:
    etcd.kill()
    etcd.wait()
os._exit(0)
END
venv/bin/python agents.py >outcomes 2>log || { cat log >&2; exit 1; }
{ read -r before; read -r after; } <outcomes
errors=$(grep -c '^E' log || true)
printf 'without a restart: %s\nafter a restart: %s, with %s errors in the log\n' "$before" "$after" "$errors"
[ "$before $after $errors" = "dropped kept 0" ] || { cat log >&2; exit 1; }
