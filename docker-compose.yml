# docker compose up                   three members
# docker compose --profile five up    five members, a separate cluster with its own volumes
# docker compose --profile tls up     three members that only accept TLS, after the preparation below
#
# From this machine:        raftctl --endpoints localhost:2379,localhost:22379,localhost:32379 endpoint status -w table
# From a container:         docker compose exec a raftctl member list
#
# With TLS (docs/tls.md). The containers run as another user; raftkv-cluster itself stays private:
#   raftctl cluster init tls-a=tls-a,tls-b=tls-b,tls-c=tls-c
#   chmod -R a+rX raftkv-cluster/members
#   docker compose --profile tls up --build --detach
#   raftctl --credentials raftkv-cluster/users/root --endpoints localhost:2379 member list
# Give later commands of `raftctl cluster` all three forwarded ports as --endpoints, so that they can ask the members.
#
# Each cluster has its own services, because all members of a cluster need the same --initial-cluster. Without a profile, the
# file .env selects `three`. These variables change the defaults:
#   RAFTKV_PORT_A to _E     ports on this machine
#   RAFTKV_FOLDERS          --dir of `raftctl cluster init`
#   RAFTKV_IMAGE            name of the image
#   BASE_IMAGE              base image, see Dockerfile
#   RAFTKV_BACKUP_URL       file:///backup archives the cluster of three in the volume `backup`
#   RAFTKV_RESTORE_FROM     file:///backup restores it if the members' volumes are empty (docs/recover.md)

x-member: &member
  image: ${RAFTKV_IMAGE:-raftkv}
  build:
    context: .
    args:
      BASE_IMAGE: ${BASE_IMAGE:-python:3.15-slim}
  networks: [members]
  restart: unless-stopped
  user: "2379:2379"
  stop_grace_period: 20s
  # A member only writes to its data directory.
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck: &healthcheck
    test: ["CMD", "raftctl", "endpoint", "health"]
    interval: 5s
    timeout: 6s
    retries: 3
    start_period: 10s

# One hour of history is kept, so that a forgotten cluster does not fill its quota.
x-compaction: &compaction
  RAFTKV_AUTO_COMPACTION_MODE: periodic
  RAFTKV_AUTO_COMPACTION_RETENTION: 1h

# Without these, a member is reachable only inside its container. These ports have no TLS, so the services publish the
# client port only on this machine's loopback address, and the peer port not at all.
x-listen: &listen
  RAFTKV_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  RAFTKV_LISTEN_PEER_URLS: http://0.0.0.0:2380

x-three: &three
  <<: [*compaction, *listen]
  RAFTKV_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380
  RAFTKV_INITIAL_CLUSTER_TOKEN: compose-three
  RAFTKV_BACKUP_URL: ${RAFTKV_BACKUP_URL:-}
  RAFTKV_RESTORE_FROM: ${RAFTKV_RESTORE_FROM:-}
  RAFTKV_RESTORE_TIME: ${RAFTKV_RESTORE_TIME:-}
  RAFTKV_RESTORE_REV: ${RAFTKV_RESTORE_REV:-}
  RAFTKV_RESTORE_TIMELINE: ${RAFTKV_RESTORE_TIMELINE:-}
  RAFTKV_RESTORE_START_REVISION: ${RAFTKV_RESTORE_START_REVISION:-}
  RAFTKV_RESTORE_TOKEN: ${RAFTKV_RESTORE_TOKEN:-}

x-tls-member: &tls-member
  <<: *member
  environment:
    RAFTKV_CONFIG_FILE: /etc/raftkv/raftkv.yaml
    RAFTKV_DATA_DIR: /data
    # For the health check, which has no user. Only the container itself reaches it.
    RAFTKV_LISTEN_METRICS_URLS: http://127.0.0.1:2381
    # raftctl in the container presents the member's certificate, which has no permissions once authentication is on.
    RAFTCTL_CREDENTIALS: /etc/raftkv/client
  healthcheck:
    <<: *healthcheck
    test: ["CMD", "python3", "-c", "import urllib.request; urllib.request.urlopen('http://127.0.0.1:2381/health')"]

x-five: &five
  <<: [*compaction, *listen]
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
    <<: *tls-member
    profiles: [tls]
    volumes:
      - tls-a:/data
      - {type: bind, source: "${RAFTKV_FOLDERS:-./raftkv-cluster}/members/tls-a", target: /etc/raftkv, read_only: true}
    ports: ["127.0.0.1:${RAFTKV_PORT_A:-2379}:2379"]

  tls-b:
    <<: *tls-member
    profiles: [tls]
    volumes:
      - tls-b:/data
      - {type: bind, source: "${RAFTKV_FOLDERS:-./raftkv-cluster}/members/tls-b", target: /etc/raftkv, read_only: true}
    ports: ["127.0.0.1:${RAFTKV_PORT_B:-22379}:2379"]

  tls-c:
    <<: *tls-member
    profiles: [tls]
    volumes:
      - tls-c:/data
      - {type: bind, source: "${RAFTKV_FOLDERS:-./raftkv-cluster}/members/tls-c", target: /etc/raftkv, read_only: true}
    ports: ["127.0.0.1:${RAFTKV_PORT_C:-32379}:2379"]

networks:
  members:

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
