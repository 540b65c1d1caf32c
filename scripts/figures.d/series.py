"""The published runs. scripts/figures measures them, and scripts/figures.d/tables lays them out.

A *series* is a line of a table: one workload on several backends. A *cell* is a series on one backend.
"""

from typing import Any, NamedTuple

FULL_SCALE = 10_000_000

REDIS = ("redis", "redis-cluster")
CACHES = ("memory", *REDIS)
BROKERS = (*CACHES, "kafka")
DATABASES = ("scylla", "postgres")
STORES = (*CACHES, "disk", *DATABASES)


class Series(NamedTuple):
    name: str
    pattern: str
    # What the throughput counts.
    counts: str
    backends: tuple[str, ...]
    variant: str = ""
    # Flags of the pattern's own command.
    flags: str = ""
    # Whether the pattern exists to keep what it is given, so that its backends are compared at equal durability.
    stores: bool = False
    # For a command that has no duration: the requests that one unit of `--requests` stands for.
    requests_per_unit: int | None = None
    # Whether `--requests` also sets the size of the data, whose creation would take hours outside of memory.
    preloads_requests: bool = False


SERIES = [
    Series("limiter", "rate-limiter", "rate-limit decisions, 100k keys", (*CACHES, *DATABASES), "token-bucket"),
    Series("leases", "rate-limiter", "rate-limit decisions from leases of 1,000 permits, 16 keys", (*REDIS, *DATABASES), "token-bucket",
           "--quota 1M/s --keys 16 --lease 1000"),
    Series("breaker", "circuit-breaker", "calls through a circuit breaker, including rejected ones", ("memory",), "combined", requests_per_unit=1),
    Series("cache", "cache", "cached reads and writes of a simulated database (2 ms per call)", CACHES, "lease"),
    Series("cached-database", "cache", "reads and writes of a database, cached in Redis", DATABASES, "database"),
    Series("database", "cache", "reads and writes of a database, without a cache", DATABASES, "database-alone"),
    Series("filter", "cache-filter", "look-ups in a cache, 90 % absent, behind a Bloom filter", CACHES, "bloom"),
    Series("no-filter", "cache-filter", "look-ups in a cache, 90 % absent, without a filter", CACHES, "none"),
    Series("filtered-database", "cache-filter", "look-ups in Redis and a database, 90 % absent, behind a Bloom filter", ("scylla",),
           "bloom-database"),
    Series("unfiltered-database", "cache-filter", "look-ups in Redis and a database, 90 % absent, without a filter", ("scylla",), "none"),
    Series("pubsub", "pubsub", "messages delivered to a subscriber", BROKERS),
    Series("leaderboard", "realtime-dashboard", "leaderboard updates, with continuous recounts", BROKERS),
    Series("exchange", "stock-exchange", "orders answered (batched on the backend)", BROKERS),
    Series("bucket", "leaky-bucket", "records consumed through a leaky bucket", (*BROKERS, "postgres"), stores=True, requests_per_unit=4),
    Series("hints", "hinted-handoff", "hints stored and replayed", ("disk", *REDIS, "kafka", "postgres"), stores=True),
    # A fixed number of customers gives each backend the same workload. Their money lasts for 20M orders.
    Series("saga", "saga", "sagas finished or compensated", (*STORES, "kafka"), flags="--customers 100k", stores=True),
    Series("cqrs", "cqrs", "CQRS commands stored and projected, or rejected", STORES, stores=True),
    Series("links", "url-shortener", "short links created", STORES, stores=True),
    Series("redirects", "url-shortener", "short links followed, without a cache", STORES, flags="--work resolve --no-cache --links 10k",
           stores=True, preloads_requests=True),
    Series("notifications", "notification", "notifications sent", (*BROKERS, "disk", "postgres"), stores=True),
]

# The series and the backends of the README's table.
HEADLINES = ["limiter", "pubsub", "saga", "cqrs"]
HEADLINE_BACKENDS = ["memory", "redis", "kafka", "scylla", "postgres"]

# Whole comparisons that have a table of their own, by the arguments of `patterns compare`.
COMPARISONS = {
    "twenty-nodes":
        "rate-limiter --only token-bucket,sliding-window-log --backend redis,redis-cluster --masters 10 --requests 10M --rounds 1",
    "large-filter": "cache-filter --only bloom,rfilter,none --backend redis --requests 10M --rounds 1 -- --items 31M --memory 95MB",
}


def is_headline(series: Series, backend: str) -> bool:
    return series.name in HEADLINES and backend in HEADLINE_BACKENDS


def cpu_of(result: dict[str, Any]) -> str:
    """`result` is the JSON of `patterns compare`."""
    return f"{result['machine']['cpus']} CPUs ({result['machine']['cpu']})"


def why_unpublished(pattern: str, row: dict[str, Any]) -> str | None:
    """`row` is from the JSON of `patterns compare`."""
    if row["outcome"] != "held":
        return str(row.get("reason", "not run"))

    # The load test of the circuit breaker simulates failing calls.
    failure_rate = row["figures"].get("completed", {}).get("failure_rate", row["figures"]["error_rate"])
    if failure_rate > 0 and pattern != "circuit-breaker":
        return "requests failed"
    if row["figures"]["unit"] == "operations":
        return "the report names no unit, so its throughput may count batches"
    return None
