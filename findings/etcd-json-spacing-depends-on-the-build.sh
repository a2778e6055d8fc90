#!/usr/bin/env bash
# Two builds of the same etcd 3.7.5 answer the same JSON request with different bytes.
#
# The gateway encodes with protobuf for Go, which adds a space after each comma or not, by a hash of the executable.
# Builds that differ only in the length of a label therefore print {"cluster_id":"…","member_id":… or
# {"cluster_id":"…", "member_id":…. A script that greps the response can break at any rebuild or patch release.
set -euo pipefail
directory=$(mktemp -d)
pid=
trap '[ -z "$pid" ] || kill "$pid"; wait; rm -rf "$directory"' EXIT
cd "$directory"
echo 'package main; import ("os"; "go.etcd.io/etcd/server/v3/etcdmain"); func main() { etcdmain.Main(os.Args) }' >main.go
go mod init finding 2>/dev/null
go get go.etcd.io/etcd/server/v3@v3.7.5 2>/dev/null

for build in $(seq 16); do
    label=$(printf "%0$((build * 4099))d" "$build")
    go build -mod=mod -ldflags "-X go.etcd.io/etcd/api/v3/version.GitSHA=$label" -o etcd .
    ./etcd --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 \
        --listen-peer-urls unix://peer:0 --log-level fatal &
    pid=$!
    curl --silent --fail --retry 60 --retry-delay 1 --retry-all-errors --unix-socket client:0 \
        --data '{"key":"YQ=="}' http://localhost/v3/kv/range | grep -o '", *"member_id"' | tee -a seen
    kill "$pid"
    wait "$pid" || true
    pid=
    if [ "$(sort -u seen | wc -l)" = 2 ]; then
        echo "both forms appeared within $build builds"
        exit
    fi
done
echo "all builds gave the same form" >&2
exit 1
