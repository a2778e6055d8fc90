#!/usr/bin/env bash
# kube-apiserver 1.24.3 and 1.34.3 on etcd 3.4.16: if `services` are encrypted, 1.24 also encrypts the bitmap of node
# ports. With the same configuration, 1.34 reads that key only as plain text. It becomes ready, but fails every new
# NodePort Service. This script skips the releases in between.
#
# Needs micromamba, openssl and python3, and takes a minute. Output:
#   1.24.3: service/a created
#   1.34.3: identity transformer tried to read encrypted data
set -euo pipefail
work=$(mktemp -d)
trap 'kill -KILL $(jobs -p) || true; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
install() { micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$@"; }
install "$work/1.24.3" kubernetes-server=1.24.3
install "$work/1.34.3" kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16
PATH=$work/1.34.3/bin:$PATH

free_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
store=http://127.0.0.1:$(free_port) port=$(free_port)
etcd --listen-client-urls "$store" --advertise-client-urls "$store" --listen-peer-urls http://127.0.0.1:0 &>etcd.log &
openssl genrsa -out accounts.key 2048 2>/dev/null
echo token,admin,admin,system:masters >tokens.csv
cat >encryption.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [services]
  providers: [aescbc: {keys: [{name: a, secret: "$(openssl rand -base64 32)"}]}, identity: {}]
END

admin() {
  kubectl --kubeconfig /dev/null --cache-dir cache --server "https://127.0.0.1:$port" --token token \
    --certificate-authority certs/apiserver.crt "$@"
}
try() {
  "$1/bin/kube-apiserver" --etcd-servers "$store" --bind-address 127.0.0.1 --secure-port "$port" --cert-dir certs \
    --advertise-address 192.0.2.1 --endpoint-reconciler-type none --token-auth-file tokens.csv \
    --service-account-issuer https://example --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key --encryption-provider-config encryption.yaml &>>server.log &
  server=$!
  for _ in {1..120}; do
    admin get --raw /readyz &>/dev/null && break
    sleep 1
  done
  admin get --raw /readyz >/dev/null
  echo "$1: $(admin create service nodeport "$2" --tcp 80 2>&1 | sed 's/.*: //')" | tee -a seen
  kill -KILL "$server"
  wait "$server" 2>/dev/null || true
}

try 1.24.3 a
try 1.34.3 b

diff - seen <<'END'
1.24.3: service/a created
1.34.3: identity transformer tried to read encrypted data
END
