# Apache Kafka in KRaft mode, reachable from this machine only:
#   docker compose -f docker-compose.kafka.yml up -d --wait                      both of the next two
#   docker compose -f docker-compose.kafka.yml --profile single up -d --wait     127.0.0.1:9092
#   docker compose -f docker-compose.kafka.yml --profile cluster up -d --wait    127.0.0.1:9192,127.0.0.1:9292
#
# No test needs the web UI for the cluster, so it starts only on request, on http://127.0.0.1:8080:
#   docker compose -f docker-compose.kafka.yml --profile cluster --profile ui up -d --wait
#   docker compose -f docker-compose.kafka.yml --profile '*' down
#
# Tests recognise these servers by `CLUSTER_ID`.
# On macOS, the test of logins needs two more addresses: sudo ifconfig lo0 alias 127.0.0.2 (and .3).

name: patterns-kafka

x-kafka: &kafka
  image: apache/kafka:4.4.0

x-environment: &environment
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT
  KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0

# Two voters of two: the quorum tolerates the loss of no controller.
x-cluster: &cluster
  <<: *environment
  CLUSTER_ID: a2Fma2EtY2x1c3Rlci0yKw
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@controller-1:9193,2@controller-2:9293

x-controller: &controller
  <<: *cluster
  KAFKA_PROCESS_ROLES: controller
  KAFKA_HEAP_OPTS: -Xms192m -Xmx192m
  KAFKA_DEFAULT_REPLICATION_FACTOR: 2

# With replication 2 and min.insync.replicas at its default, 1, the loss of one broker is tolerated.
x-broker: &broker
  <<: *cluster
  KAFKA_PROCESS_ROLES: broker
  KAFKA_HEAP_OPTS: -Xms512m -Xmx512m
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 2
  KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 2
  KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1

# The checks only connect, because Kafka's tools take seconds of CPU time to start. A broker opens its ports once it is ready.
x-health: &health
  interval: 10s
  timeout: 10s
  retries: 18

services:
  kafka:
    <<: *kafka
    profiles: [single]
    ports:
      - "127.0.0.1:9092:9092"
      - "127.0.0.1:9093:9093"
    environment:
      <<: *environment
      CLUSTER_ID: c2luZ2xlLWthZmthLW5vZA
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_HEAP_OPTS: -Xms512m -Xmx512m
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@127.0.0.1:9093
      KAFKA_LISTENERS: EXTERNAL://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: EXTERNAL://127.0.0.1:9092
      KAFKA_INTER_BROKER_LISTENER_NAME: EXTERNAL
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": > /dev/tcp/127.0.0.1/9092"]

  controller-1:
    <<: *kafka
    profiles: [cluster]
    ports: ["127.0.0.1:9193:9193"]
    environment:
      <<: *controller
      KAFKA_NODE_ID: 1
      KAFKA_LISTENERS: CONTROLLER://:9193
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": > /dev/tcp/127.0.0.1/9193"]

  controller-2:
    <<: *kafka
    profiles: [cluster]
    ports: ["127.0.0.1:9293:9293"]
    environment:
      <<: *controller
      KAFKA_NODE_ID: 2
      KAFKA_LISTENERS: CONTROLLER://:9293
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": > /dev/tcp/127.0.0.1/9293"]

  # INTERNAL is for the other broker and the UI, EXTERNAL for clients on this machine.
  broker-1:
    <<: *kafka
    profiles: [cluster]
    depends_on: [controller-1, controller-2]
    ports: ["127.0.0.1:9192:9192"]
    environment:
      <<: *broker
      KAFKA_NODE_ID: 11
      KAFKA_LISTENERS: INTERNAL://:19092,EXTERNAL://:9192
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://broker-1:19092,EXTERNAL://127.0.0.1:9192
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": > /dev/tcp/127.0.0.1/19092"]

  broker-2:
    <<: *kafka
    profiles: [cluster]
    depends_on: [controller-1, controller-2]
    ports: ["127.0.0.1:9292:9292"]
    environment:
      <<: *broker
      KAFKA_NODE_ID: 12
      KAFKA_LISTENERS: INTERNAL://:19092,EXTERNAL://:9292
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://broker-2:19092,EXTERNAL://127.0.0.1:9292
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": > /dev/tcp/127.0.0.1/19092"]

  # It keeps trying until the brokers are up. With `depends_on`, Compose would reject its profile unless you also named theirs.
  ui:
    image: kafbat/kafka-ui:v1.5.0
    profiles: [ui]
    ports: ["127.0.0.1:8080:8080"]
    environment:
      KAFKA_CLUSTERS_0_NAME: cluster
      KAFKA_CLUSTERS_0_BOOTSTRAPSERVERS: broker-1:19092,broker-2:19092
