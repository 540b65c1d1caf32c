"""Runs the tests against real servers: those that need none, and those on one Redis, Kafka, CQL server and PostgreSQL.

Downloads what is missing, or installs it by the package manager if it runs as root. What cannot be had is skipped, and named before the
build and in the last lines. With CI=true nothing is skipped. A server runs only while its tests do. One that runs already, also from a
Compose file, is used, and left running. A second run waits for the first.

With further arguments, starts the servers, leaves them running, and runs cargo test --workspace --all-features with these arguments. A
package replaces --workspace. Example: scripts/test -p saga
"""
from __future__ import annotations

import argparse
import io
import locale
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import plan
import programs
from prerequisites import BROWSER, Setup
from programs import CARGO, CPUS, ROOT, Outcome, Program, cancel_on_error
from scheduler import Scheduler
from servers import Servers, backends, fetch, reserve, runnable

BASIC_SERVERS = ["redis", "kafka", "scylla", "postgres"]
TWIN_SERVERS = ["valkey", "redis-cluster", "kafka-cluster", "scylla-cluster"]

SLOWEST_SHOWN = 10


def parse_arguments() -> tuple[argparse.Namespace, list[str]]:
    parser = argparse.ArgumentParser(prog="scripts/test", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter,
                                     allow_abbrev=False, epilog="The exit status is 0 if no test has failed.")
    tier = parser.add_mutually_exclusive_group()
    tier.add_argument("--all", action="store_true", help="add Valkey, clusters, series of kills, and pages in Chromium")
    tier.add_argument("--rest", action="store_true", help="run only what --all adds")
    parser.add_argument("--no-twins", action="store_true",
                        help="leave out the repetition of tests on Valkey, on clusters of Kafka and CQL, and under other isolation levels")
    parser.add_argument("--down", action="store_true", help="stop all servers of scripts/backends at the end")
    parser.add_argument("--programs", type=int, default=CPUS + 1, metavar="N", help="test programs that run at once (%(default)s)")
    return parser.parse_known_args()


def run_cargo(selection: list[str], arguments: list[str], servers: Servers) -> int:
    servers.start(servers.available)
    if any(argument.startswith(("-p", "--package")) for argument in arguments):
        selection = [argument for argument in selection if argument != "--workspace"]
    return subprocess.run([CARGO, "test", *selection, *arguments], cwd=ROOT, check=False).returncode


def print_summary(outcomes: list[tuple[str, Outcome]], seconds_to_build: float, seconds: float) -> None:
    durations = [(duration, test) for _, outcome in outcomes for test, duration in outcome.durations.items()]
    print("\nslowest tests:")
    for duration, test in sorted(durations, reverse=True)[:SLOWEST_SHOWN]:
        print(f"{duration:>7.1f} s  {test}")

    print(f"\n{seconds:.0f} s, of which {seconds_to_build:.0f} s to compile and download")
    for name, outcome in outcomes:
        if outcome.failed:
            print(f"failed: {name}")

    passed = sum(outcome.passed for _, outcome in outcomes)
    failed = sum(outcome.failed for _, outcome in outcomes)
    ignored = sum(outcome.ignored for _, outcome in outcomes)
    print(f"{passed} passed, {failed} failed, {ignored} skipped")


def prepare(kinds: list[str], selection: list[str], setup: Setup) -> tuple[list[Program], Servers]:
    """Downloads the servers, and builds the test programs unless `selection` is empty."""
    if sys.platform != "linux":
        # Little can be downloaded here, so what is missing is known before the build.
        servers = Servers(kinds, fetch(kinds), setup)
        return programs.build(selection) if selection else [], servers

    with ThreadPoolExecutor(1) as background, cancel_on_error():
        downloads = background.submit(fetch, kinds)
        built = programs.build(selection) if selection else []
    return built, Servers(kinds, downloads.result(), setup)


def run(options: argparse.Namespace, cargo_arguments: list[str], setup: Setup) -> int:
    start = time.monotonic()
    is_extended = options.all or options.rest
    kinds = BASIC_SERVERS + TWIN_SERVERS if is_extended else BASIC_SERVERS
    if options.no_twins:
        kinds = [kind for kind in kinds if kind != "valkey"]
    selection = setup.cargo_selection()
    browser = ["chromium"] if is_extended and setup.provide(BROWSER) else []

    built, servers = prepare(runnable(kinds, setup), [] if cargo_arguments else selection, setup)
    seconds_to_build = time.monotonic() - start

    # A test that finds no server then fails, instead of being skipped. REQUIRE_BACKENDS also covers tests that need a program, a feature
    # or a second server, so it is set only if these are there.
    is_complete = "--all-features" in selection and set(BASIC_SERVERS) <= set(servers.available)
    os.environ["REQUIRE_SERVERS"] = ",".join(servers.available)
    os.environ["REQUIRE_BACKENDS"] = ",".join((servers.required if is_complete else []) + browser)
    if cargo_arguments:
        return run_cargo(selection, cargo_arguments, servers)

    jobs = plan.jobs(built, basic=not options.rest, extended=is_extended, twins=not options.no_twins)
    doctests = None if options.rest else plan.doctests(selection)

    scheduler = Scheduler(servers, max(options.programs, 1))
    try:
        scheduler.run(jobs, doctests)
    finally:
        servers.stop_all_but(set())

    print_summary(scheduler.outcomes, seconds_to_build, time.monotonic() - start)
    return int(any(outcome.failed for _, outcome in scheduler.outcomes))


def exit_on_signals() -> None:
    """Lets signals unwind the stack, which stops programs and servers. Signals that the parent process ignores stay ignored."""
    def end(number: int, _frame: object) -> None:
        # `timeout` and a closing terminal send their signal twice.
        if not received:
            received.append(number)
            sys.exit(128 + number)

    received: list[int] = []
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, end)


def main() -> int:
    options, cargo_arguments = parse_arguments()
    if not cargo_arguments:
        # Incremental compilation slows down a build of everything.
        os.environ.setdefault("CARGO_INCREMENTAL", "0")

    try:
        locale.setlocale(locale.LC_COLLATE, "")
    except locale.Error:
        # The Redis servers that tests start would exit.
        os.environ["LC_ALL"] = "C.UTF-8"

    # The output of a test may have characters that the locale lacks.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace", line_buffering=True)

    exit_on_signals()
    reserve(exclusive=options.down or not cargo_arguments)
    setup = Setup()
    try:
        return run(options, cargo_arguments, setup)
    finally:
        if options.down:
            backends("down")
        if setup.skipped:
            print("\nWARNING: NOT ALL TESTS HAVE RUN")
        for reason in setup.skipped:
            print(f"skipped: {reason}")


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
    except BrokenPipeError:
        # A regular exit would try to flush the output again.
        os._exit(128 + signal.SIGPIPE)
