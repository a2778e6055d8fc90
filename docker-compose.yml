# docker compose up                   three members
# docker compose --profile five up    five members, a separate cluster with its own volumes
# docker compose --profile tls up     three members that only accept TLS, with the certificates of `scripts/certs.py`
#
# From this machine:        raftctl --endpoints localhost:2379,localhost:22379,localhost:32379 endpoint status -w table
# From a container:         docker compose exec a raftctl member list
#
# With TLS:                 raftctl --endpoints https://localhost:2379 --cacert certs/ca.pem --cert certs/client.pem \
#                               --key certs/client.key put hello world
#
# Each cluster has its own services, because all members of a cluster need the same --initial-cluster. Without a profile, the
# file .env selects `three`. These variables change the defaults:
#   RAFTKV_PORT_A to _E     ports on this machine
#   RAFTKV_CERTS            directory of the certificates
#   RAFTKV_IMAGE            name of the image
#   BASE_IMAGE              base image, see Dockerfile
#   RAFTKV_BACKUP_URL       file:///backup archives the cluster of three in the volume `backup`
#   RAFTKV_RESTORE_FROM     file:///backup restores it if the members' volumes are empty (docs/guides/restore.md)

x-member: &member
  image: ${RAFTKV_IMAGE:-raftkv}
  build:
    context: .
    args:
      BASE_IMAGE: ${BASE_IMAGE:-python:3.12-slim}
  networks: [members]
  restart: unless-stopped
  user: "2379:2379"
  stop_grace_period: 20s
  # A member only writes to its data directory.
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: ["CMD", "raftctl", "endpoint", "health"]
    interval: 5s
    timeout: 6s
    retries: 3
    start_period: 10s

# One hour of history is kept, so that a forgotten cluster does not fill its quota.
x-compaction: &compaction
  RAFTKV_AUTO_COMPACTION_MODE: periodic
  RAFTKV_AUTO_COMPACTION_RETENTION: 1h

x-three: &three
  <<: *compaction
  RAFTKV_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380
  RAFTKV_INITIAL_CLUSTER_TOKEN: compose-three
  RAFTKV_BACKUP_URL: ${RAFTKV_BACKUP_URL:-}
  RAFTKV_RESTORE_FROM: ${RAFTKV_RESTORE_FROM:-}
  RAFTKV_RESTORE_TIME: ${RAFTKV_RESTORE_TIME:-}
  RAFTKV_RESTORE_REV: ${RAFTKV_RESTORE_REV:-}
  RAFTKV_RESTORE_TIMELINE: ${RAFTKV_RESTORE_TIMELINE:-}
  RAFTKV_RESTORE_START_REVISION: ${RAFTKV_RESTORE_START_REVISION:-}
  RAFTKV_RESTORE_TOKEN: ${RAFTKV_RESTORE_TOKEN:-}

x-tls: &tls
  <<: *compaction
  RAFTKV_INITIAL_CLUSTER: tls-a=https://tls-a:2380,tls-b=https://tls-b:2380,tls-c=https://tls-c:2380
  RAFTKV_INITIAL_CLUSTER_TOKEN: compose-tls
  RAFTKV_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
  RAFTKV_LISTEN_PEER_URLS: https://0.0.0.0:2380
  RAFTKV_CERT_FILE: /run/secrets/server.pem
  RAFTKV_KEY_FILE: /run/secrets/server.key
  RAFTKV_TRUSTED_CA_FILE: /run/secrets/ca.pem
  RAFTKV_CLIENT_CERT_AUTH: "true"
  RAFTKV_PEER_CERT_FILE: /run/secrets/peer.pem
  RAFTKV_PEER_KEY_FILE: /run/secrets/peer.key
  RAFTKV_PEER_TRUSTED_CA_FILE: /run/secrets/ca.pem
  RAFTKV_PEER_CLIENT_CERT_AUTH: "true"
  # For raftctl in the container, which the health check uses.
  RAFTCTL_ENDPOINTS: https://localhost:2379
  RAFTCTL_CACERT: /run/secrets/ca.pem
  RAFTCTL_CERT: /run/secrets/client.pem
  RAFTCTL_KEY: /run/secrets/client.key

x-five: &five
  <<: *compaction
  RAFTKV_INITIAL_CLUSTER: five-a=http://five-a:2380,five-b=http://five-b:2380,five-c=http://five-c:2380,five-d=http://five-d:2380,five-e=http://five-e:2380
  RAFTKV_INITIAL_CLUSTER_TOKEN: compose-five

services:
  a:
    <<: *member
    profiles: [three]
    environment:
      <<: *three
      RAFTKV_NAME: a
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://a:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://a:2379
    volumes: ["a:/data", "backup:/backup"]
    ports: ["127.0.0.1:${RAFTKV_PORT_A:-2379}:2379"]

  b:
    <<: *member
    profiles: [three]
    environment:
      <<: *three
      RAFTKV_NAME: b
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://b:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://b:2379
    volumes: ["b:/data", "backup:/backup"]
    ports: ["127.0.0.1:${RAFTKV_PORT_B:-22379}:2379"]

  c:
    <<: *member
    profiles: [three]
    environment:
      <<: *three
      RAFTKV_NAME: c
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://c:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://c:2379
    volumes: ["c:/data", "backup:/backup"]
    ports: ["127.0.0.1:${RAFTKV_PORT_C:-32379}:2379"]

  five-a:
    <<: *member
    profiles: [five]
    environment:
      <<: *five
      RAFTKV_NAME: five-a
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://five-a:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://five-a:2379
    volumes: ["five-a:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_A:-2379}:2379"]

  five-b:
    <<: *member
    profiles: [five]
    environment:
      <<: *five
      RAFTKV_NAME: five-b
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://five-b:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://five-b:2379
    volumes: ["five-b:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_B:-22379}:2379"]

  five-c:
    <<: *member
    profiles: [five]
    environment:
      <<: *five
      RAFTKV_NAME: five-c
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://five-c:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://five-c:2379
    volumes: ["five-c:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_C:-32379}:2379"]

  five-d:
    <<: *member
    profiles: [five]
    environment:
      <<: *five
      RAFTKV_NAME: five-d
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://five-d:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://five-d:2379
    volumes: ["five-d:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_D:-42379}:2379"]

  five-e:
    <<: *member
    profiles: [five]
    environment:
      <<: *five
      RAFTKV_NAME: five-e
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://five-e:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: http://five-e:2379
    volumes: ["five-e:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_E:-52379}:2379"]

  tls-a:
    <<: *member
    profiles: [tls]
    environment:
      <<: *tls
      RAFTKV_NAME: tls-a
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: https://tls-a:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: https://tls-a:2379
    secrets: [ca.pem, server.pem, server.key, peer.pem, peer.key, client.pem, client.key]
    volumes: ["tls-a:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_A:-2379}:2379"]

  tls-b:
    <<: *member
    profiles: [tls]
    environment:
      <<: *tls
      RAFTKV_NAME: tls-b
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: https://tls-b:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: https://tls-b:2379
    secrets: [ca.pem, server.pem, server.key, peer.pem, peer.key, client.pem, client.key]
    volumes: ["tls-b:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_B:-22379}:2379"]

  tls-c:
    <<: *member
    profiles: [tls]
    environment:
      <<: *tls
      RAFTKV_NAME: tls-c
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: https://tls-c:2380
      RAFTKV_ADVERTISE_CLIENT_URLS: https://tls-c:2379
    secrets: [ca.pem, server.pem, server.key, peer.pem, peer.key, client.pem, client.key]
    volumes: ["tls-c:/data"]
    ports: ["127.0.0.1:${RAFTKV_PORT_C:-32379}:2379"]

networks:
  members:

secrets:
  ca.pem:
    file: ${RAFTKV_CERTS:-./certs}/ca.pem
  server.pem:
    file: ${RAFTKV_CERTS:-./certs}/server.pem
  server.key:
    file: ${RAFTKV_CERTS:-./certs}/server.key
  peer.pem:
    file: ${RAFTKV_CERTS:-./certs}/peer.pem
  peer.key:
    file: ${RAFTKV_CERTS:-./certs}/peer.key
  client.pem:
    file: ${RAFTKV_CERTS:-./certs}/client.pem
  client.key:
    file: ${RAFTKV_CERTS:-./certs}/client.key

volumes:
  backup:
  a:
  b:
  c:
  five-a:
  five-b:
  five-c:
  five-d:
  five-e:
  tls-a:
  tls-b:
  tls-c:
