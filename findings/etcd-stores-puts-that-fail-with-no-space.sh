#!/usr/bin/env bash
# etcd can answer a put with "database space exceeded" and store it nevertheless.
#
# It checks the quota before it proposes a write, and again when it applies it. If only the second check fails, which
# happens with concurrent writes, it applies the write and returns the same error (etcdserver/apply/quota.go).
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo 'package main; import ("os"; "go.etcd.io/etcd/server/v3/etcdmain"); func main() { etcdmain.Main(os.Args) }' >main.go
go mod init finding 2>/dev/null
go get go.etcd.io/etcd/server/v3@v3.7.4
go build -mod=mod -o etcd .

cat >race.py <<'END'
import base64, json, socket, subprocess, time, urllib.error, urllib.request
from concurrent.futures import ThreadPoolExecutor

with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as two:
    url, peer = (f"http://127.0.0.1:{each.getsockname()[1]}" for each in (one, two))


def call(method, **fields):
    body = json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()
    try:
        return json.load(urllib.request.urlopen(f"{url}/v3/kv/{method}", body, timeout=60))
    except urllib.error.HTTPError as error:
        return json.load(error)


flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer}"]
etcd = subprocess.Popen(["./etcd", *flags, "--quota-backend-bytes=4000000", "--backend-batch-limit=1", "--log-level=fatal"])
try:
    for _ in range(600):
        try:
            call("range", key=b"ready")
            break
        except OSError:
            time.sleep(0.1)
    keys = [b"%d" % number for number in range(128)]
    with ThreadPoolExecutor(64) as pool:
        answers = list(pool.map(lambda key: call("put", key=key, value=bytes(500_000)), keys))
    refused = [key for key, answer in zip(keys, answers) if "database space exceeded" in answer.get("message", "")]
    stored = [key for key in refused if "kvs" in call("range", key=key)]
    print(f"{len(refused)} puts failed, and {len(stored)} of them were stored")
    assert stored
finally:
    etcd.kill()
    etcd.wait()
END

# The race needs several writes in flight when the store reaches its quota, so one attempt may miss it.
for _ in $(seq 20); do
    rm -rf default.etcd
    python3 race.py && exit 0
done
exit 1
