"""How scripts/figures sizes its runs, reads ratios, and resumes: scripts/check scripts"""

import csv
import runpy
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any

from machine import ROOT
from repository import Repository
from test_systems import script_module

# Stands in for `patterns compare`. It logs its arguments, and fails on Redis while the file `broken` exists.
# While `flaky` exists, a few requests fail. While `moved` exists, it runs on another CPU.
PATTERNS = """\
import json, pathlib, sys
work = pathlib.Path(__file__).parent.parent
with (work / "calls").open("a") as calls:
    print(*sys.argv[1:], file=calls)
if "redis" in sys.argv and (work / "broken").exists():
    sys.exit("the server is full")
completed = {"count": 500, "per_s": 500, "failure_rate": 0.002 if (work / "flaky").exists() else 0}
row = {"outcome": "held", "figures": {"count": 500, "unit": "sagas", "error_rate": 0, "completed": completed}}
machine = {"cpus": 2, "cpu": "another" if (work / "moved").exists() else "first"}
pathlib.Path(sys.argv[sys.argv.index("--json") + 1]).write_text(json.dumps({"machine": machine, "comparisons": [{"rows": [row], "left_out": []}]}))
"""


def flags(name: str, per_s: float, backend: str = "redis") -> str:
    lengths = script_module("lengths")
    series = next(series for series in script_module("series").SERIES if series.name == name)
    return " ".join(lengths.length_flags(series, backend, per_s, lengths.Effort()))


def load_tables() -> dict[str, Any]:
    script_module("series")
    return runpy.run_path(str(ROOT / "scripts/figures.d/tables"))


class Lengths(unittest.TestCase):
    def test_a_cell_has_10m_requests_within_two_minutes_and_three_rounds_within_ten_seconds(self) -> None:
        self.assertEqual(flags("links", 1_010_000), "--requests 10000000 --warmup 1s --rounds 3")
        self.assertEqual(flags("links", 990_000), "--requests 10000000 --warmup 1s --rounds 1")
        self.assertEqual(flags("links", 84_000), "--requests 10000000 --warmup 1s --rounds 1")
        self.assertEqual(flags("links", 83_000), "--duration 30s --warmup 1s --rounds 1")

    def test_a_slow_cell_has_10m_requests_only_if_it_is_in_the_readme_and_not_on_cql(self) -> None:
        for backend in ("memory", "redis", "kafka", "postgres"):
            self.assertIn("--requests 10000000 ", flags("saga", 1_000, backend))
        for backend in ("scylla", "disk", "redis-cluster"):
            self.assertIn("--duration 30s", flags("saga", 1_000, backend))

    def test_a_server_on_a_jvm_warms_up_for_longer(self) -> None:
        self.assertIn("--warmup 10s", flags("saga", 1_000, "kafka"))

    def test_the_leaky_bucket_gets_the_publishers_for_30_seconds(self) -> None:
        self.assertIn("--requests 7500 ", flags("bucket", 1_000))

    def test_redirects_do_not_wait_for_10m_links_on_a_server(self) -> None:
        self.assertIn("--duration 30s", flags("redirects", 500_000))

    def test_a_backlog_counts_for_the_length_of_a_run(self) -> None:
        figures = {"count": 1_000, "per_s": 1_000, "completed": {"count": 4_000, "per_s": 400}}
        self.assertEqual(script_module("lengths").requests_per_s(figures), 100)


class Cells(unittest.TestCase):
    def setUp(self) -> None:
        self.tables = load_tables()
        self.sample = self.tables["Run"](
            series=self.tables["SERIES"][0], backend="redis", command="--duration 30s", requests=3_600, seconds=30, rounds=3, per_s=120,
            min_per_s=100, max_per_s=150, concurrency=1, survives="nothing", caveats=[], cpu="first", commit="abc", date="2026-01-01",
        )

    def cell(self, **changes: object) -> str:
        return str(self.tables["cell"](self.sample._replace(**changes)))

    def test_a_loss_is_shown_as_a_share_of_the_deliveries_that_were_due(self) -> None:
        row = {"caveats": ["lossy"], "figures": {"measures": {"lost": 25, "delivered": 75}}}
        self.assertEqual(self.cell(caveats=self.tables["caveats"](row)), "120 (30 s, 25 % lost)")

    def test_rows_may_be_from_different_cpus_but_the_cells_of_a_row_may_not(self) -> None:
        other_cpu = self.sample._replace(cpu="another")
        self.tables["check_rows"]([self.sample, other_cpu._replace(series=self.tables["SERIES"][1])])
        self.assertRaisesRegex(SystemExit, "would mix", self.tables["check_rows"], [self.sample, other_cpu])

    def test_the_rows_of_the_readme_may_not_be_from_different_cpus(self) -> None:
        saga = self.sample._replace(series=next(series for series in self.tables["SERIES"] if series.name == "saga"))
        self.tables["check_rows"]([self.sample, saga])
        self.assertRaisesRegex(SystemExit, "README would mix", self.tables["check_rows"], [self.sample, saga._replace(cpu="another")])

    def test_the_table_of_the_readme_names_the_cpu_and_the_months_of_its_own_cells(self) -> None:
        elsewhere = self.sample._replace(backend="redis-cluster", date="2025-06-01")
        self.assertIn("Measured in January 2026 on first.", self.tables["headline_table"]([self.sample, elsewhere]))

        earlier = self.sample._replace(backend="memory", date="2025-12-31")
        self.assertIn("Measured in December 2025 and January 2026 on", self.tables["headline_table"]([self.sample, earlier]))

    def test_each_row_of_the_full_tables_names_its_cpu(self) -> None:
        xeon = self.sample._replace(series=self.tables["SERIES"][1], cpu="2 CPUs (Intel(R) Xeon(R) Processor @ 2.00GHz)")
        section = self.tables["pattern_section"]([self.sample, xeon])
        self.assertIn("100k keys | 120 (30 s) | first |", section)
        self.assertIn("16 keys | 120 (30 s) | Intel Xeon 2.00GHz |", section)

    def test_the_full_tables_give_the_warm_up_of_each_backend(self) -> None:
        runs = [
            self.sample._replace(backend="memory"),
            self.sample._replace(command="--warmup 1s"),
            self.sample._replace(backend="scylla", command="--warmup 10s --duration 30s"),
        ]
        self.assertIn("| *warm-up* |  | *1 s* | *10 s* |  |", self.tables["pattern_section"](runs))

    def test_unsteady_rounds_are_shown_as_their_range(self) -> None:
        self.assertEqual(self.cell(), "120 (30 s)")
        self.assertEqual(self.cell(max_per_s=151), "100 to 151 (30 s)")

    def test_a_run_of_10m_requests_has_no_time_although_it_counts_only_updates(self) -> None:
        self.assertEqual(self.cell(command="--requests 10M", requests=9_900_000), "120")


class Ratios(unittest.TestCase):
    def test_a_ratio_is_the_median_of_its_cases_for_the_type_that_is_named(self) -> None:
        ratios = script_module("ratios")
        ratio = ratios.Ratio("text keys", "governor", ratios.case("String, ", "RateLimiter"))
        output = (
            "| String, 1 thr | RateLimiter | 40 (39 to 41) | governor | 100 (99 to 101) | 0.40 (0.39 to 0.41) | <= 0.5 | met | |\n"
            "| String, 1 thr | Memory, typed | 10 (9 to 11) | governor | 100 (99 to 101) | 0.10 (0.09 to 0.11) | <= 0.5 | met | |\n"
            "| String, 2 thr | RateLimiter | 60 (59 to 61) | governor | 100 (99 to 101) | 0.60 (0.59 to 0.61) | <= 0.5 | MISSED | |\n"
        )
        self.assertEqual(ratios.find(ratio, output), 0.5)

        disturbed = "| String, 1 thr | RateLimiter | - (- to -) | governor | 100 (99 to 101) | NaN (NaN to NaN) | <= 0.5 | unclear | |\n"
        self.assertRaisesRegex(ValueError, "text keys", ratios.find, ratio, disturbed)

    def test_each_published_ratio_is_measured_by_the_script(self) -> None:
        with (ROOT / "docs/figures/peers.csv").open(newline="") as file:
            published = {(row["operation"], row["peer"]) for row in csv.DictReader(file)}
        measured = {(ratio.operation, ratio.peer) for benchmark in script_module("ratios").BENCHMARKS for ratio in benchmark.ratios}
        self.assertEqual(published, measured)

    def test_a_ratio_is_published_with_the_cpu_and_the_commit_that_measured_it(self) -> None:
        ratios = script_module("ratios")
        tables = load_tables()
        benchmark = ratios.Benchmark("saga", "scripts/figures.d/peers saga", None, [ratios.Ratio("execute, 3 empty steps in memory", "steno 0.5", r"ratio (\d+)")])
        self.assertRegex(ratios.origin_lines(Repository(self).root), r"\ACPU: \d+ CPUs \(.+\)\ncommit: [0-9a-f]{12}\n\Z")

        with tempfile.TemporaryDirectory() as work:
            path = Path(shutil.copy(ROOT / "docs/figures/peers.csv", work))
            ratios.update(path, benchmark, "CPU: 8 CPUs (another)\ncommit: 0123abcd\nratio 7\n", "2027-01-01")
            peers = tables["read_peers"](path)
            self.assertIn(",2027-01-01,8 CPUs (another),0123abcd\n", path.read_text())

        measured = [peer for peer in peers if peer.cpu == "8 CPUs (another)"]
        self.assertEqual([(peer.name, peer.speed) for peer in measured], [("steno 0.5", 7)])
        self.assertIn("| steno 0.5 | 7.0 | another |", tables["peer_table"](measured, "library"))


class Resuming(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.work)
        shutil.copytree(ROOT / "docs", self.work / "docs", ignore=shutil.ignore_patterns("runs"))

        self.binary = self.work / "patterns"
        self.binary.write_text(f"#!{sys.executable}\n{PATTERNS}")
        self.binary.chmod(0o755)

    def figures(self, *steps: str) -> subprocess.CompletedProcess[str]:
        (self.work / "calls").write_text("")
        command = [ROOT / "scripts/figures", "--binary", self.binary, "--results", self.work / "results", "--root", self.work, *steps]
        return subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False)

    def test_a_second_call_repeats_only_what_has_failed(self) -> None:
        (self.work / "broken").touch()
        first = self.figures("saga.redis", "saga.disk")
        self.assertEqual(first.returncode, 1)
        self.assertIn("the server is full", first.stdout)

        (self.work / "broken").unlink()
        self.assertEqual(self.figures("saga.redis", "saga.disk").returncode, 0)
        calls = (self.work / "calls").read_text()
        self.assertIn("--backend redis --requests 10000000", calls)
        self.assertNotIn("--backend disk", calls)

    def test_a_cell_with_a_few_failures_is_still_to_do(self) -> None:
        (self.work / "flaky").touch()
        self.assertIn("requests failed", self.figures("saga.disk").stdout)
        self.assertIn("to do", self.figures("--list", "saga.disk").stdout)

    def test_tables_with_gaps_are_not_published(self) -> None:
        self.assertIn("still to do", self.figures("saga.disk").stdout)
        self.assertEqual((self.work / "docs/performance.md").read_text(), (ROOT / "docs/performance.md").read_text())

    def test_a_cell_from_another_cpu_discards_the_rest_of_its_row_only(self) -> None:
        self.figures("saga.disk", "saga.redis", "cqrs.disk")
        (self.work / "moved").touch()
        self.figures("saga.memory")
        self.assertEqual({file.stem for file in (self.work / "docs/figures/runs").iterdir()}, {"saga.memory", "cqrs.disk"})

    def test_one_directory_of_results_keeps_to_one_build(self) -> None:
        self.figures("saga.disk")
        self.binary.write_text(self.binary.read_text() + "# another build\n")
        self.assertIn("belongs to another build", self.figures("saga.memory").stderr)
