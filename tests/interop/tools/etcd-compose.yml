# A cluster as people write it for etcd, apart from the image: settings partly in the environment and partly as flags, and
# volumes that belong to root.
x-etcd: &etcd
  image: ${RAFTKV_IMAGE}
  healthcheck:
    test: ["CMD", "/usr/local/bin/etcdctl", "--endpoints=http://127.0.0.1:2379", "endpoint", "health"]
    interval: 2s
    timeout: 10s
    retries: 10

x-environment: &environment
  ETCD_DATA_DIR: /etcd-data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd-0=http://etcd-0:2380,etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380
  ETCD_INITIAL_CLUSTER_STATE: new
  ETCD_INITIAL_CLUSTER_TOKEN: tkn
  ETCD_AUTO_COMPACTION_RETENTION: "1"
  ETCD_LOGGER: zap
  ETCDCTL_API: "3"

services:
  etcd-0:
    <<: *etcd
    environment:
      <<: *environment
      ETCD_NAME: etcd-0
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-0:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-0:2380
    volumes: ["etcd-0:/etcd-data"]

  etcd-1:
    <<: *etcd
    environment:
      <<: *environment
      ETCD_NAME: etcd-1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-1:2380
    volumes: ["etcd-1:/etcd-data"]

  etcd-2:
    <<: *etcd
    command:
      - /usr/local/bin/etcd
      - --name=etcd-2
      - --data-dir=/etcd-data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd-2:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd-2:2380
      - --initial-cluster=etcd-0=http://etcd-0:2380,etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380
      - --initial-cluster-state=new
      - --initial-cluster-token=tkn
      - --logger=zap
      - --pre-vote=true
    volumes: ["etcd-2:/etcd-data"]

volumes:
  etcd-0:
  etcd-1:
  etcd-2:
