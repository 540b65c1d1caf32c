# PostgreSQL, reachable from this machine only, without a password:
#   docker compose -f docker-compose.postgres.yml up -d --wait    127.0.0.1:5432
#
# Tests recognise this server by `cluster_name`.

name: patterns-postgres

services:
  postgres:
    image: postgres:18.6
    ports: ["127.0.0.1:5432:5432"]
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
      POSTGRES_INITDB_ARGS: --encoding=UTF8 --locale=C
    command: -c cluster_name=patterns-postgres -c max_connections=500
    # Docker's default of 64 MB is too small for parallel queries.
    shm_size: 256m
    volumes: ["data:/var/lib/postgresql"]
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres]
      interval: 1s
      timeout: 5s
      retries: 60

# The data outlives `down`, unless you add `--volumes`.
volumes:
  data:
