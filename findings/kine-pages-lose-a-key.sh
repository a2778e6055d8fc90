#!/usr/bin/env bash
# Reading all keys of kine in pages loses the last key, without an error.
#
# For the whole keyspace, kine ignores the limit but still drops one key and reports `more` (pkg/server/list.go). The
# next page is empty, because kine takes the range end "\0" literally unless the key is "\0" too.
set -euo pipefail
directory=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$directory"' EXIT
cd "$directory"
# KINE and ETCDCTL may name programs that are already built.
[ -n "${KINE:-}" ] || GOBIN=$PWD CGO_ENABLED=0 go install github.com/k3s-io/kine@v0.17.6
if [ -z "${ETCDCTL:-}" ]; then
    go mod init finding 2>/dev/null
    go get go.etcd.io/etcd/etcdctl/v3@v3.7.4
    go build -o etcdctl go.etcd.io/etcd/etcdctl/v3
fi

"${KINE:-./kine}" --listen-address "unix://$PWD/kine.sock" --metrics-bind-address 0 2>kine.log &
ctl() { "${ETCDCTL:-./etcdctl}" --endpoints "unix://$PWD/kine.sock" --dial-timeout 60s --command-timeout 60s "$@"; }
for key in w x y z; do ctl put "$key" value >/dev/null; done

all=$(ctl get "" --prefix --keys-only | xargs)
first=$(ctl get "" --prefix --keys-only --limit 2 | xargs)
rest=$(ctl get y --from-key --keys-only | xargs)
printf 'all keys: %s\nwith a limit of 2: %s\nfrom y on: %s\n' "$all" "$first" "$rest"
[ "$first z" = "$all" ] && [ -z "$rest" ]
