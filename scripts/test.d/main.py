"""Builds the tests, provides their servers, and runs them: scripts/test --help"""

import argparse
import difflib
import io
import locale
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import arguments
import changes
import plan
import programs
from prerequisites import BROWSER, CURL, SQLITE, Setup, provide_unpacked
from programs import CARGO, ROOT, Outcome, Program, cancel_on_error
from scheduler import Scheduler
from servers import Servers, backends, choose_runtime, fetch, reserve, runnable
from workspace import Workspace, build_directory, read_packages

BASIC_SERVERS = ["redis", "kafka", "scylla", "postgres"]
TWIN_SERVERS = ["valkey", "redis-cluster", "kafka-cluster", "scylla-cluster"]

SLOWEST_SHOWN = 10


def run(options: argparse.Namespace, setup: Setup) -> int:
    start = time.monotonic()
    workspace = Workspace(read_packages(), setup.unavailable_features(build_directory()))
    wanted = plan.Filter(basic=not options.rest, extended=options.all or options.rest, twins=not options.no_twins,
                         backends=tuple(options.backend), name=options.name)

    if options.is_for_cargo:
        return run_cargo(options, wanted, workspace, setup)

    names = selected_packages(options, workspace)
    if wanted.extended and "case_studies" in names:
        # Newer releases of Debian and Ubuntu have a package for the tool alone.
        provide_unpacked(setup, "promtool", ["promtool", "prometheus"], "the tests of alerts")
    if wanted.extended and "patterns" in names:
        provide_unpacked(setup, "nginx", ["nginx"], "the tests behind a proxy")
    if "url_shortener" in names:
        setup.provide(SQLITE)
    if "notification-bin" in names:
        setup.provide(CURL)

    # Tests on servers leave the CPUs idle at times, so the unit tests and the examples are compiled while those run. This needs Linux,
    # because cargo elsewhere replaces the binaries under the running tests, and all features, because `--test` demands those of each test.
    builds_in_two_parts = sys.platform == "linux" and not options.is_partial and not workspace.unavailable
    if options.is_partial:
        built = build_packages(names, workspace, with_tidy=options.changed is not None)
        servers = prepare_jobs(plan.jobs(built, wanted), workspace, setup)
    else:
        targets = ["--test=*"] if builds_in_two_parts else []
        built, servers = prepare_tiers(wanted, [*workspace.select_all(), *targets], workspace, setup)
    seconds_to_build = time.monotonic() - start

    has_doctests = wanted.selects_doctests() and any(workspace.packages[name].has_library for name in names)
    background = [plan.doctests(workspace.select(names))] if has_doctests else []
    built_later: list[Program] = []
    if builds_in_two_parts:
        background.append(plan.remaining_build(workspace.select_all(), built_later))

    scheduler = Scheduler(servers, max(options.programs, 1))
    try:
        scheduler.run(plan.jobs(built, wanted), background, more_follow=builds_in_two_parts)
        scheduler.run(plan.jobs([program for program in built_later if program not in built], wanted), [])
    finally:
        servers.stop_all_but(set())

    if options.is_partial and (left_out := plan.count(built, wanted._replace(extended=True)) - plan.count(built, wanted)):
        print(f"\nmatching tests that need --all: {left_out}")
    if not scheduler.outcomes:
        total = sum(len(program.tests) for program in built)
        print(f"scripts/test: none of the {total} tests of these packages was selected", file=sys.stderr)
        # A change may well affect no test of a backend, but other empty selections are mistakes.
        return int(options.changed is None)

    print_summary(scheduler.outcomes, seconds_to_build, time.monotonic() - start)
    return int(any(outcome.failed for _, outcome in scheduler.outcomes))


def run_cargo(options: argparse.Namespace, wanted: plan.Filter, workspace: Workspace, setup: Setup) -> int:
    _, servers = prepare_tiers(wanted, None, workspace, setup)
    servers.start(servers.available)

    selection = workspace.select(options.package) if options.package else workspace.select_all()
    return subprocess.run([CARGO, "test", *selection, *options.cargo_arguments], cwd=ROOT, check=False).returncode


def selected_packages(options: argparse.Namespace, workspace: Workspace) -> list[str]:
    if options.changed is not None:
        names = changes.affected_packages(changes.changed_files(options.changed), workspace.packages)
        print(f"affected by the changes since {options.changed}: {', '.join(names) or 'no package'}")
        return names

    for name in options.only:
        if name not in workspace.packages:
            choices = difflib.get_close_matches(name, workspace.packages) or sorted(workspace.packages)
            sys.exit(f"scripts/test: unknown package {name!r}: try one of {', '.join(choices)}")
    return list(options.only or workspace.packages)


def build_packages(names: list[str], workspace: Workspace, with_tidy: bool) -> list[Program]:
    built = programs.build(workspace.select(names)) if names else []

    # The tidy tests read every file of the workspace, so any change may break them.
    if with_tidy and "testkit" not in names:
        built += programs.build([*workspace.select(["testkit"]), "--test=tidy"])
    return built


def prepare_tiers(wanted: plan.Filter, selection: list[str] | None, workspace: Workspace, setup: Setup) -> tuple[list[Program], Servers]:
    """Provides all servers of the selected tiers. Meanwhile, builds the test programs of `selection`."""
    kinds = BASIC_SERVERS + TWIN_SERVERS if wanted.extended else BASIC_SERVERS
    if not wanted.twins:
        kinds = [kind for kind in kinds if kind != "valkey"]
    has_browser = wanted.extended and setup.provide(BROWSER)
    usable = runnable(kinds, setup)

    if sys.platform == "linux":
        with ThreadPoolExecutor(1) as background, cancel_on_error():
            downloads = background.submit(fetch, usable)
            built = programs.build(selection) if selection else []
        servers = Servers(usable, downloads.result(), setup)
    else:
        # Little can be downloaded here, so what is missing is known before the build.
        servers = Servers(usable, fetch(usable), setup)
        built = programs.build(selection) if selection else []

    require(kinds, servers, has_browser, workspace)
    return built, servers


def prepare_jobs(jobs: list[plan.Job], workspace: Workspace, setup: Setup) -> Servers:
    """Provides only the servers that these jobs need."""
    kinds = sorted({kind for job in jobs for kind in job.servers})
    has_browser = any(job.family == plan.BROWSER for job in jobs) and setup.provide(BROWSER)
    usable = runnable(kinds, setup) if kinds else []
    servers = Servers(usable, fetch(usable), setup)

    require(kinds, servers, has_browser, workspace)
    return servers


def require(kinds: list[str], servers: Servers, has_browser: bool, workspace: Workspace) -> None:
    """Makes a test fail instead of being skipped if it does not find a server that this run provides."""
    os.environ["REQUIRE_SERVERS"] = ",".join(servers.available)

    # REQUIRE_BACKENDS also covers tests that need a program, a feature or a second server, so it is set only if these are there.
    is_complete = not workspace.unavailable and all(kind in servers.available for kind in kinds if kind in BASIC_SERVERS)
    os.environ["REQUIRE_BACKENDS"] = ",".join((servers.required if is_complete else []) + ([plan.BROWSER] if has_browser else []))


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
    options = arguments.parse()
    # Incremental compilation slows down a build of everything. Partial runs use the same setting, because cargo would otherwise compile
    # the workspace a second time.
    os.environ.setdefault("CARGO_INCREMENTAL", "0")
    # The PG* variables of a developer would lead the tests to another server.
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]

    try:
        locale.setlocale(locale.LC_COLLATE, "")
    except locale.Error:
        # The Redis servers that tests start would exit.
        os.environ["LC_ALL"] = "C.UTF-8"

    # The output of a test may have characters that the locale lacks.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace", line_buffering=True)

    choose_runtime(options.compose)
    exit_on_signals()
    reserve(exclusive=options.down or not options.is_for_cargo)
    setup = Setup()
    try:
        return run(options, setup)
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
