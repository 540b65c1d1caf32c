"""Says for each line of docs/figures/peers.csv which program measures it, and where its output has the ratio.

If the output has several cases for a line, such as one thread and two, the ratio is their median.
"""

import csv
import os
import re
import statistics
import subprocess
from pathlib import Path
from typing import NamedTuple

NUMBER = r"(\d+(?:\.\d+)?)"
CELL = r"[^|\n]*\|"
# Skips the table of the filters that fit into the CPU's cache.
LARGE_FILTERS = r"10000000 keys(?s:.*?)"


class Ratio(NamedTuple):
    operation: str
    peer: str
    # A regular expression whose group is the ratio.
    ours: str
    # If given, both expressions find times, and the ratio is their quotient.
    theirs: str = ""


class Benchmark(NamedTuple):
    name: str
    command: str
    server: str | None
    ratios: list[Ratio]


def column(index: int, *first_cells: str) -> str:
    """Matches the number in a column, counted from 0, of the Markdown rows whose first cells begin as given."""
    start = "".join(f" {cell}{CELL}" for cell in first_cells)
    return rf"^\|{start}(?:{CELL}){{{index - len(first_cells)}}} {NUMBER}"


def case(name: str, subject: str = "") -> str:
    """Matches the ratio to the best rival in the table of benches/src/report.rs."""
    return column(5, name, subject)


def line(text: str) -> str:
    return rf"{text}.* ratio {NUMBER}"


def cache_read(call: str, shape: str, keys: str, peer: str = "quick_cache 1.0") -> Ratio:
    """Describes a case of benches/src/bin/cache_local/defaults.rs, which has a row for each of the two peers."""
    shape_in_case = {"hit": "all hits", "miss": "misses"}.get(shape, shape)
    key_type = {"integer": "u64", "text": "String"}[keys]
    ratio = column(5, f"defaults, {key_type}, {shape_in_case}", call.partition("::")[0], "", peer.split()[0])
    return Ratio(f"{call}, {shape}, {keys} keys", peer, ratio)


BENCHMARKS = [
    Benchmark("opened_limiter", "scripts/figures.d/peers rate_limiter --only opened", None, [
        Ratio("allow on memory:, 1k text keys", "governor 0.10", case("opened, 1000 ", "allow")),
        Ratio("allow on memory:, 100k text keys", "governor 0.10", case("opened, 100000 ", "allow")),
        Ratio("check on memory:, 1k text keys", "governor 0.10", case("opened, 1000 ", "check")),
        Ratio("check on memory:, 100k text keys", "governor 0.10", case("opened, 100000 ", "check")),
        Ratio("RateLimitLayer on memory:, 10k addresses", "tower_governor 0.8", case("opened, layer")),
        Ratio("try_allow, 1k text keys", "governor 0.10", case("opened, 1000 ", "keyed")),
        Ratio("try_allow, 100k text keys", "governor 0.10", case("opened, 100000 ", "keyed")),
        Ratio("try_allow at 216/s, 100k text keys", "governor 0.10", case("opened, 100000 ", "216/s")),
    ]),
    # `RateLimiter::keyed` and `Direct::new` read the precise clock.
    Benchmark("rate_limiter", "scripts/figures.d/peers rate_limiter --only precise", None, [
        Ratio("try_allow, 100k integer keys", "governor 0.10", case("u64, ", "RateLimiter")),
        Ratio("Direct::try_allow, allowed, 2 threads", "governor 0.10", case("direct, precise, allow, 2 thr")),
        Ratio("Direct::try_allow, denied, 2 threads", "governor 0.10", case("direct, precise, deny, 2 thr")),
    ]),
    Benchmark("circuit_breaker", "scripts/figures.d/peers circuit_breaker", None, [
        Ratio("call, closed, counting failures", "failsafe or recloser", case("failures in a row, 1 thr")),
        Ratio("call, closed, failure rate over 30 s", "seatbelt", case("rate over 30 s, 1 thr", "precise")),
    ]),
    Benchmark("default_caches", "scripts/figures.d/peers cache_local --only defaults", None, [
        cache_read("SimpleCache::try_get_with", "hit", "integer"),
        cache_read("SimpleCache::try_get_with", "hit", "text"),
        cache_read("SimpleCache::try_get_with", "hit", "text", "moka 0.12"),
        cache_read("SimpleCache::try_get_with", "miss", "text"),
        cache_read("SyncCache::get_or_insert_with", "hit", "integer"),
        cache_read("SyncCache::get_or_insert_with", "hit", "text"),
        cache_read("SyncCache::get_or_insert_with", "90 % hits", "text"),
        cache_read("SyncCache::get_or_insert_with", "90 % hits", "text", "moka 0.12"),
        cache_read("SyncCache::get_or_insert_with", "miss", "integer"),
        cache_read("SyncCache::get_or_insert_with", "miss", "text"),
    ]),
    Benchmark("cache", "scripts/figures.d/peers cache_local --only read-through", None, [
        Ratio("Cache::get, hit, integer keys", "quick_cache 1.0", case("read-through hit")),
        Ratio("Cache::get, miss, integer keys", "quick_cache 1.0", case("read-through miss")),
    ]),
    Benchmark("filters", "scripts/figures.d/peers filters --trials 1M", None, [
        Ratio("contains_hash, Bloom of 10M, present key", "fastbloom 0.17", column(1, "large: bloom, hit, xxh3")),
        Ratio("contains_hash, Bloom of 10M, absent key", "fastbloom 0.17", column(1, "large: bloom, miss, xxh3")),
        Ratio("contains_hashes, Bloom of 10M, present keys", "fastbloom 0.17", column(1, "large: bloom, batched hit")),
        Ratio("contains_hashes, Bloom of 10M, absent keys", "fastbloom 0.17", column(1, "large: bloom, batched miss")),
        Ratio("BloomFilter::extend, 10M keys", "fastbloom 0.17", column(1, "large: BloomFilter::extend")),
        Ratio("contains_hash, split Bloom of 10M, present key", "sbbf-rs-safe 0.3", LARGE_FILTERS + column(5, "split"), LARGE_FILTERS + column(5, r"\(sbbf")),
    ]),
    Benchmark("pubsub", "scripts/figures.d/peers pubsub --only task", None, [
        Ratio("try_publish in memory, to 100 tasks", "tokio broadcast", case("100 subscribers")),
        Ratio("try_publish in memory, to 10 tasks", "tokio broadcast", case("10 subscribers")),
    ]),
    # Sublist takes a topic as text, so ours has to parse it, too.
    Benchmark("pubsub_match", "scripts/figures.d/peers pubsub_match --only 1M", None, [
        Ratio("match of a topic, 3 of 1M patterns", "Sublist of nats-server", case("1M, 3 hits, from text")),
    ]),
    Benchmark("exchange", "scripts/figures.d/peers exchange", None, [Ratio("matching of orders in one book", "matchcore 0.4", case("[^|]* fills"))]),
    Benchmark("saga", "scripts/figures.d/peers saga", None, [Ratio("execute, 3 empty steps in memory", "steno 0.5", column(3, r"\d"))]),
    # duroxide comes closest with one saga at a time, so that case counts.
    Benchmark("saga_disk", "scripts/figures.d/peers saga_disk --slot 3000", None, [Ratio("execute, 3 empty steps on disk, one task", "duroxide 0.3", column(3, "1 "))]),
    Benchmark("cqrs", "scripts/figures.d/peers cqrs", None, [Ratio("execute in memory, up to 10 events", "cqrs-es 0.5", column(4, "up to 10", "", "cqrs-es"))]),
    Benchmark("rate_limiter_redis", "scripts/figures.d/peers rate_limiter_redis --algorithm token-bucket", "redis", [
        Ratio("allow on Redis, 256 tasks", "bare redis-rs loop", column(3, "token")),
        Ratio("acquire_many of 64 keys on Redis", "redis-benchmark", column(6, "token")),
    ]),
    Benchmark("semaphore", "scripts/figures.d/peers semaphore", "redis", [
        Ratio("Semaphore::try_acquire in memory, idle keys", "tokio's semaphore in a map", line("in memory, 0 other")),
        Ratio("Semaphore::try_acquire in memory, busy keys", "tokio's semaphore in a map", line("in memory, 20 other")),
        Ratio("Semaphore::try_acquire on Redis, one task", "bare redis-rs loop", line("on Redis, 1 in flight")),
        Ratio("Semaphore::try_acquire on Redis, 256 tasks", "bare redis-rs loop", line("on Redis, 256 in flight")),
    ]),
    Benchmark("cache_redis", "scripts/figures.d/peers cache_redis", "redis", [
        Ratio("Cache::get on Redis, hit", "bare redis-rs loop", line("get, to a bare loop")),
        Ratio("Cache::get on Redis, hit, 64 tasks", "redis-benchmark", line("get, to redis-benchmark")),
        Ratio("get_many of 64 keys on Redis, hits", "redis-benchmark", line("get_many, to redis-benchmark")),
    ]),
    Benchmark("leaderboard_redis", "scripts/figures.d/peers leaderboard_redis", "redis", [
        Ratio("report of 256 scores on Redis", "redis-benchmark", line("score updates")),
    ]),
    Benchmark("streams_redis", "scripts/figures.d/peers streams --url redis://127.0.0.1:6379", "redis", [
        Ratio("take and ack_all on Redis", "bare XREADGROUP loop", line("consume, to a bare XREADGROUP loop")),
    ]),
    Benchmark("pubsub_kafka", "scripts/figures.d/peers pubsub_kafka", "kafka", [
        Ratio("publish to Kafka", "bare rdkafka loop", line("publish, to a bare producer")),
        Ratio("publish to Kafka", "Kafka's load tool", line("publish, to ProducerPerformance")),
    ]),
    Benchmark("cache_cql", "scripts/figures.d/peers cache_cql", "scylla", [Ratio("load of a row from Cassandra, 64 tasks", "bare statements", column(3, "load"))]),
    Benchmark("postgres", "scripts/figures.d/peers postgres --records 0", "postgres", [
        Ratio("append_one in PostgreSQL, 64 tasks, 4 consumers", "SKIP LOCKED table", line("a SKIP LOCKED table")),
        Ratio("append of 100 events to PostgreSQL", "bare inserts", line("appends of 100")),
    ]),
    Benchmark("jobs", "scripts/figures.d/peers jobs", "postgres", [
        Ratio("worker, backlog of plain jobs", "graphile_worker 0.14", line("plain jobs, from a backlog")),
        Ratio("worker, backlog of delayed jobs", "graphile_worker 0.14", line("delayed jobs, from a backlog")),
        Ratio("push, one producer", "graphile_worker 0.14", line("jobs of one producer")),
        Ratio("push, 64 tasks that share a handle", "graphile_worker 0.14", line("jobs of 64 producers")),
        Ratio("push in 16 transactions at once", "graphile_worker 0.14", line("jobs of 16 transactions")),
        Ratio("push_all of 100 jobs", "graphile_worker 0.14", line("jobs in batches of 100")),
        Ratio("start of a job on an idle queue", "graphile_worker 0.14", line("start of a job on an idle queue")),
    ]),
]


def find(ratio: Ratio, output: str) -> float:
    """Raises `ValueError` if the output lacks the ratio, as after a run that other processes have disturbed."""
    values = numbers(ratio.ours, output)
    if ratio.theirs:
        values = [ours / theirs for ours, theirs in zip(values, numbers(ratio.theirs, output))]
    if not values:
        raise ValueError(f"its output has no ratio for {ratio.operation!r}")
    return statistics.median(values)


def numbers(expression: str, output: str) -> list[float]:
    return [float(number) for number in re.findall(expression, output, re.MULTILINE)]


def origin_lines(checkout: Path) -> str:
    """Names the CPU, like `series.cpu_of`, and the commit. They are kept with the output, because a later call may publish it."""
    git = subprocess.run(["git", "rev-parse", "--short=12", "HEAD"], cwd=checkout, capture_output=True, text=True, check=False)
    cpuinfo = Path("/proc/cpuinfo")
    models = re.findall(r"^model name\s*: (.*)", cpuinfo.read_text(), re.MULTILINE) if cpuinfo.exists() else []
    return f"CPU: {os.cpu_count()} CPUs ({models[0] if models else 'unknown'})\ncommit: {git.stdout.strip()}\n"


def update(path: Path, benchmark: Benchmark, output: str, date: str) -> None:
    """Replaces the ratios of one benchmark in the CSV file at `path`. `output` begins with the result of `origin_lines`."""
    header = dict(line.split(": ", 1) for line in output.splitlines()[:2] if ": " in line)
    origin = {"measured": date, "cpu": header.get("CPU", "unknown CPUs"), "commit": header.get("commit", "")}
    with path.open(newline="") as file:
        rows = list(csv.DictReader(file))

    by_key = {(row["operation"], row["peer"]): row for row in rows}
    for ratio in benchmark.ratios:
        by_key[ratio.operation, ratio.peer].update(ratio=f"{find(ratio, output):.3g}", command=benchmark.command, **origin)

    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)
