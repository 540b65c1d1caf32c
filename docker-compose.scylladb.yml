# ScyllaDB, reachable from this machine only:
#   docker compose -f docker-compose.scylladb.yml up -d --wait                      both of the next two
#   docker compose -f docker-compose.scylladb.yml --profile single up -d --wait     127.0.0.1:9042
#   docker compose -f docker-compose.scylladb.yml --profile cluster up -d --wait    127.0.0.2:9042,127.0.0.3:9042
#
# Tests recognise these servers by `--cluster-name`.
# Port 19042, the shard-aware one, stays unpublished: its routing goes by source port, which published ports do not keep.
# macOS has no 127.0.0.2 and 127.0.0.3 until they are added: sudo ifconfig lo0 alias 127.0.0.2 (and .3).

name: patterns-scylladb

x-scylla: &scylla
  image: scylladb/scylla:2026.2.5
  # The options of all nodes; those of `command` follow them.
  entrypoint:
    - /docker-entrypoint.py
    - --smp=1
    - --memory=750M
    - --overprovisioned=1
    # With asynchronous I/O for its sockets, a node takes 51,026 of the usual 65,536 of fs.aio-max-nr, and a third one cannot start.
    - --reactor-backend=epoll
    # By default, only lightweight transactions wait for the disk. Sagas and events also depend on plain writes.
    - --commitlog-sync=batch
    # More than the defaults of 5 s, 2 s and 1 s: beside a compiler on every core, a healthy node is that slow at times.
    - --read-request-timeout-in-ms=10000
    - --write-request-timeout-in-ms=10000
    - --cas-contention-timeout-in-ms=10000

x-health: &health
  interval: 5s
  timeout: 10s
  retries: 36

services:
  scylla:
    <<: *scylla
    profiles: [single]
    ports: ["127.0.0.1:9042:9042"]
    # The broadcast address is what drivers are told to connect to, so it is the published one.
    command: --cluster-name patterns-scylla --broadcast-rpc-address 127.0.0.1
    healthcheck: &answers
      <<: *health
      # A node opens this port once it is ready, and only on the container's address.
      test: [CMD, bash, -c, ": > /dev/tcp/$$(hostname -i)/9042"]

  scylla-1:
    <<: *scylla
    profiles: [cluster]
    ports: ["127.0.0.2:9042:9042"]
    command: --cluster-name patterns-scylla-cluster --seeds scylla-1 --broadcast-rpc-address 127.0.0.2
    healthcheck: *answers

  # Nodes join one at a time. Healthy here means that both are up and normal.
  scylla-2:
    <<: *scylla
    profiles: [cluster]
    depends_on:
      scylla-1:
        condition: service_healthy
    ports: ["127.0.0.3:9042:9042"]
    command: --cluster-name patterns-scylla-cluster --seeds scylla-1 --broadcast-rpc-address 127.0.0.3
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": > /dev/tcp/$$(hostname -i)/9042 && [ $$(nodetool status | grep -c ^UN) = 2 ]"]
