# Redis, reachable from this machine only, without a password:
#   docker compose -f docker-compose.redis.yml up -d --wait                      all of the next three
#   docker compose -f docker-compose.redis.yml --profile single up -d --wait     127.0.0.1:6379
#   docker compose -f docker-compose.redis.yml --profile cluster up -d --wait    127.0.0.1:7000-7019
#   docker compose -f docker-compose.redis.yml --profile valkey up -d --wait     Valkey on 127.0.0.1:6380
#
# Tests recognise these servers by `syslog-ident`, which has no other effect while nothing is logged to syslog.
# On macOS, the AirPlay Receiver has port 7000 until it is turned off in the system settings.

name: patterns-redis

x-redis: &redis
  image: redis:8.8.0

x-health: &health
  interval: 1s
  timeout: 20s
  retries: 120

services:
  # WAITAOF needs the append-only file. Snapshots are off, because their forks would disturb measurements.
  redis:
    <<: *redis
    profiles: [single]
    ports: ["127.0.0.1:6379:6379"]
    command: redis-server --syslog-ident patterns-redis --protected-mode no --appendonly yes --save ""
    healthcheck:
      <<: *health
      test: [CMD-SHELL, "redis-cli ping | grep -q PONG"]

  valkey:
    image: valkey/valkey:9.1.0
    profiles: [valkey]
    ports: ["127.0.0.1:6380:6380"]
    command: valkey-server --syslog-ident patterns-valkey --port 6380 --protected-mode no --appendonly yes --save ""
    healthcheck:
      <<: *health
      test: [CMD-SHELL, "valkey-cli -p 6380 ping | grep -q PONG"]

  # 10 masters and 10 replicas. A node announces one address to clients and to other nodes alike. In a single container with the same
  # ports inside and outside, 127.0.0.1 is right for both. Separate containers would need the host's network, which Docker Desktop lacks.
  redis-cluster:
    <<: *redis
    profiles: [cluster]
    ports: ["127.0.0.1:7000-7019:7000-7019"]
    user: redis
    init: true
    entrypoint: [bash, -euc]
    command:
      - |
        rm -f /tmp/redis-cluster-ready
        for port in {7000..7019}; do
          mkdir -p $$port
          redis-server --syslog-ident patterns-redis-cluster --port $$port --dir $$port --protected-mode no --appendonly yes --save "" \
            --cluster-enabled yes --cluster-announce-ip 127.0.0.1 --repl-diskless-sync-delay 0 --cluster-link-sendbuf-limit 256mb &
        done
        for port in {7000..7019}; do
          until redis-cli -p $$port ping 2>/dev/null | grep -q PONG; do sleep 0.1; done
        done
        if [[ ! -e formed ]]; then
          redis-cli --cluster create 127.0.0.1:{7000..7019} --cluster-replicas 1 --cluster-yes
          touch formed
        fi
        is_ready() {
          [[ $$(redis-cli -p $$1 cluster info) == *cluster_state:ok* ]] &&
            [[ $$(redis-cli -p $$1 cluster nodes | grep -c slave) == 10 ]] &&
            [[ $$(redis-cli -p $$1 info replication) != *master_link_status:down* ]]
        }
        for port in {7000..7019}; do
          until is_ready $$port; do sleep 0.5; done
        done
        touch /tmp/redis-cluster-ready
        wait
    # The check repeats for as long as the container runs, so it asks only one node. The command above checks all of them once.
    healthcheck:
      <<: *health
      test: [CMD-SHELL, "test -e /tmp/redis-cluster-ready && redis-cli -p 7000 cluster info | grep -q cluster_state:ok"]
