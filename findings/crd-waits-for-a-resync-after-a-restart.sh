#!/usr/bin/env bash
# kube-apiserver 1.34.3 on etcd 3.4.16: a CustomResourceDefinition whose names were accepted just before the API server
# stopped is not established when the server returns. The server is ready, but serves the resource only five minutes
# later. --apiserver-count=2 widens the gap between the two conditions to five seconds.
#
# Needs micromamba, openssl and python3, and takes six minutes. Output:
#   before the restart: NamesAccepted=True Established=False
#   ready for a minute: NamesAccepted=True Established=False
#   established after 5 minutes
set -euo pipefail
work=$(mktemp -d)
trap 'kill -KILL $(jobs -p) || true; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create --quiet --yes --prefix "$work/env" --override-channels --channel conda-forge \
  etcd=3.4.16 kubernetes-server=1.34.3 kubernetes-client=1.34.3
PATH=$work/env/bin:$PATH

free_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
store=http://127.0.0.1:$(free_port) port=$(free_port)
etcd --listen-client-urls "$store" --advertise-client-urls "$store" --listen-peer-urls http://127.0.0.1:0 &>etcd.log &
openssl genrsa -out accounts.key 2048 2>/dev/null
echo token,admin,admin,system:masters >tokens.csv

admin() {
  kubectl --kubeconfig /dev/null --cache-dir cache --server "https://127.0.0.1:$port" --token token \
    --certificate-authority certs/apiserver.crt "$@"
}
conditions() { admin get crd widgets.example.com -o 'jsonpath={range .status.conditions[*]} {.type}={.status}{end}'; }
start() {
  kube-apiserver --etcd-servers "$store" --bind-address 127.0.0.1 --secure-port "$port" --cert-dir certs \
    --advertise-address 192.0.2.1 --endpoint-reconciler-type none --token-auth-file tokens.csv \
    --service-account-issuer https://example --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key "$@" &>>server.log &
  server=$!
  for _ in {1..120}; do
    admin get --raw /readyz &>/dev/null && return
    sleep 1
  done
  tail server.log >&2
  exit 1
}

start --apiserver-count 2
admin create --validate=false -f - >/dev/null <<'END'
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
END
sleep 1
echo "before the restart:$(conditions)" | tee seen
kill -KILL "$server"
wait "$server" 2>/dev/null || true

start
SECONDS=0
sleep 60
echo "ready for a minute:$(conditions)" | tee -a seen
admin wait --for condition=Established --timeout 400s crd/widgets.example.com >/dev/null
echo "established after $(((SECONDS + 30) / 60)) minutes" | tee -a seen

diff - seen <<'END'
before the restart: NamesAccepted=True Established=False
ready for a minute: NamesAccepted=True Established=False
established after 5 minutes
END
