"""Builds the test programs of the workspace, lists their tests, and runs a selection of them.

The tests of a program share one process, and so one keyspace with its tables. cargo-nextest starts a process for each test, and takes more
than twice as long on CQL.
"""

import json
import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent.parent
CARGO = os.environ.get("CARGO", "cargo")
CPUS = os.process_cpu_count() or 1
# The scheduler reads the load from this file. Where it is missing, as on macOS, nothing holds tests back while the servers are busy, so
# few tests run at once.
CPU_TIMES = Path("/proc/stat")
PROGRAMS, THREADS = (4, CPUS) if CPU_TIMES.exists() else (3, min(CPUS, 3))
# Idle CPUs do not mean that a server has time: Redis has one thread, and Cassandra changes its schema one statement at a time.
THREADS_ON_SERVERS = min(THREADS, 4)

# A program that takes longer is considered to hang, and is killed.
TIMEOUT_S = 1200
# Work in spare time yields the CPUs to all other tests, so it may take as long as they do.
NICE = ["nice", "-n", "19"]
SPARE_TIME_TIMEOUT_S = 3600
# How long output is still read after a program has ended.
LAST_OUTPUT_S = 5
POLL_S = 0.05

BUILD_ONLY = ["--no-run", "--message-format=json-render-diagnostics"]
FINISHED = re.compile(r"test (.*?)(?: - should panic)? +\.\.\. (?:ok|FAILED|ignored)")
SUMMARY = re.compile(r"^test result: .*?(\d+) passed; (\d+) failed; (\d+) ignored", re.MULTILINE)

# Set when the run ends early. Programs are then killed, and no further download starts.
cancelled = threading.Event()


class Program(NamedTuple):
    name: str
    executable: str
    directory: Path
    tests: list[str]


class Outcome(NamedTuple):
    seconds: float
    output: str
    passed: int
    failed: int
    ignored: int
    durations: dict[str, float]


@contextmanager
def cancel_on_error() -> Iterator[None]:
    """Belongs inside a pool of threads, which waits for its tasks before it passes an exception on."""
    try:
        yield
    except BaseException:
        cancelled.set()
        raise


def build(selection: list[str]) -> list[Program]:
    """Compiles the test programs. Cargo prints its progress and its errors."""
    cargo = subprocess.run([CARGO, "test", *selection, *BUILD_ONLY], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if cargo.returncode:
        sys.exit(cargo.returncode)
    return read_programs(cargo.stdout.splitlines())


def build_in_spare_time(selection: list[str], built: list[Program]) -> Outcome:
    """Compiles the test programs at the lowest priority, and adds them to `built`. A failed build counts as one failed test."""
    status, lines = execute([*NICE, CARGO, "test", *selection, *BUILD_ONLY], ROOT, dict(os.environ), SPARE_TIME_TIMEOUT_S)
    output = "".join(line for _, line in lines if not line.startswith("{"))
    if status == 0:
        built += read_programs([line for _, line in lines])
    return Outcome(lines[-1][0], output, 0, int(status != 0), 0, {})


def read_programs(lines: list[str]) -> list[Program]:
    programs = []
    # Procedural macros and wrappers of the compiler may print other lines.
    for message in (json.loads(line) for line in lines if line.startswith("{")):
        if message["reason"] == "compiler-artifact" and message["profile"]["test"] and message["executable"]:
            directory = Path(message["manifest_path"]).resolve().parent
            # A library and its binary have directories of the same name.
            package = str(directory.relative_to(ROOT)).removeprefix("crates/")
            name = f"{package}/{message['target']['name']}"
            programs.append(Program(name, message["executable"], directory, list_tests(message["executable"], directory)))
    return programs


def list_tests(executable: str, directory: Path) -> list[str]:
    listing = subprocess.run([executable, "--list"], cwd=directory, env=environment(directory), stdout=subprocess.PIPE, text=True, check=True)
    return [line.removesuffix(": test") for line in listing.stdout.splitlines() if line.endswith(": test")]


def environment(directory: Path) -> dict[str, str]:
    """The variables that cargo sets for a test program."""
    return {**os.environ, "CARGO": CARGO, "CARGO_MANIFEST_DIR": str(directory)}


def run_tests(program: Program, tests: list[str], threads: int) -> Outcome:
    """Runs these tests of a program. A test without a result counts as failed."""
    # The harness for trials takes only one filter, but any number of names to skip.
    selected = set(tests)
    skips = [f"--skip={test}" for test in program.tests if test not in selected]
    command = [program.executable, f"--test-threads={threads}", "--exact", *skips]
    status, lines = execute(command, program.directory, environment(program.directory), TIMEOUT_S)

    output = "".join(line for _, line in lines)
    # Tests may run their own program, and its output comes first.
    passed, _, ignored = map(int, (SUMMARY.findall(output) or [(0, 0, 0)])[-1])
    failed = max(abs(len(tests) - passed - ignored), int(status != 0))
    times = {f"{program.name} {test}": seconds for test, seconds in durations(tests, threads, lines).items()}
    return Outcome(lines[-1][0], output, passed, failed, ignored, times)


def run_doctests(selection: list[str]) -> Outcome:
    """Most of the time goes to compiling, so this runs at the lowest priority, beside tests that wait for servers."""
    command = [*NICE, CARGO, "test", *selection, "--doc", "--no-fail-fast"]
    # Cargo needs the variables of the build. With those of a test program, it would compile C libraries and all their dependents again.
    status, lines = execute(command, ROOT, dict(os.environ), SPARE_TIME_TIMEOUT_S)

    output = "".join(line for _, line in lines)
    passed, failed, ignored = (sum(int(counts[column]) for counts in SUMMARY.findall(output)) for column in range(3))
    return Outcome(lines[-1][0], output, passed, max(failed, int(status != 0)), ignored, {})


def execute(command: list[str], directory: Path, variables: dict[str, str], timeout_s: int) -> tuple[int, list[tuple[float, str]]]:
    """Returns the exit status, and the lines of output, each with the seconds since the start."""
    start = time.monotonic()
    lines: list[tuple[float, str]] = []
    process = subprocess.Popen(command, cwd=directory, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                               stderr=subprocess.STDOUT, text=True, errors="replace")

    def read() -> None:
        for line in process.stdout or []:
            lines.append((time.monotonic() - start, line))

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    while process.poll() is None:
        if cancelled.wait(POLL_S) or time.monotonic() - start > timeout_s:
            process.kill()
            break
    status = process.wait()
    seconds = time.monotonic() - start

    # A child that the program has left behind may keep the pipe open.
    reader.join(LAST_OUTPUT_S)
    return status, [*lines, (seconds, f"exit status {status} after {seconds:.0f} s\n")]


def durations(tests: list[str], threads: int, lines: list[tuple[float, str]]) -> dict[str, float]:
    """Returns the seconds that each test took.

    The stable harness prints no times. It starts the tests in the order of its list, each as soon as an earlier one has ended.
    """
    ends = {" ".join(match[1].split()): seconds for seconds, line in lines if (match := FINISHED.match(line))}
    starts = [0.0] * threads + sorted(ends.values())
    return {test: ends[test] - start for test, start in zip(tests, starts) if test in ends}
