"""Runs the tests of the last release against today's libraries, in memory, on disk and on Redis: .ci/full released

.ci/released.txt names the release, and the tests that may fail. With a commit as its argument, this script runs the tests of that commit
instead, and excuses none.
"""
from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import plan
import release_tree
from main import exit_on_signals, prepare_jobs
from prerequisites import Setup
from programs import CARGO, PROGRAMS, ROOT, Outcome, Program, list_tests
from scheduler import Scheduler
from servers import reserve
from workspace import Workspace, parse_package

LIST = ROOT / ".ci/released.txt"
ENTRY = re.compile(r"(?P<name>\S.*?) -- (corrected|text|internal|new): \S.*")
FAILED = re.compile(r"^test (.*?)(?: - should panic)? +\.\.\. FAILED", re.MULTILINE)

# The features that only the tests on other servers need.
LEFT_OUT = ["kafka|scylla|postgres"]


class Release(NamedTuple):
    commit: str
    excused_tests: set[str]
    excused_files: set[str]


def parse_list(text: str) -> Release:
    lines = [line.strip() for line in text.splitlines()]
    commit, *entries = [line for line in lines if line and not line.startswith("#")]

    names = set()
    for entry in entries:
        match = ENTRY.fullmatch(entry)
        if not match:
            sys.exit(f"{LIST.name}: expected `NAME -- corrected|text|internal|new: REASON`, found `{entry}`")
        names.add(match["name"])

    files = {name for name in names if name.endswith(".rs")}
    return Release(commit, names - files, files)


def prepare(release: Release, directory: Path) -> None:
    """Keeps the workspace of an earlier run if it would be the same, so that cargo can reuse its build."""
    inputs = [ROOT / "Cargo.lock", Path(release_tree.__file__)]
    stamp = repr([release.commit, sorted(release.excused_files), *(path.read_text() for path in inputs)])
    stamp_file = directory / "stamp"
    if stamp_file.exists() and stamp_file.read_text() == stamp:
        return

    release_tree.create(release.commit, directory)
    for name in release.excused_files:
        if not (directory / name).is_file():
            sys.exit(f"{LIST.name}: the release has no file {name}")
        (directory / name).write_text("")
    stamp_file.write_text(stamp)


def build(workspace: Workspace, directory: Path) -> tuple[list[Program], bool]:
    """Returns the programs that compile, and whether all of them did."""
    selection = [*workspace.select_all(), *(f"--exclude={name}" for name in release_tree.SUPPORT)]
    command = [CARGO, "build", *selection, "--tests", "--keep-going", "--target-dir", str(directory.with_name("compiled")),
               "--message-format=json-render-diagnostics"]
    cargo = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=False)

    programs = []
    for message in (json.loads(line) for line in cargo.stdout.splitlines() if line.startswith("{")):
        if message["reason"] == "compiler-artifact" and message["executable"]:
            package = Path(message["manifest_path"]).parent
            name = f"{package.relative_to(directory / 'crates')}/{message['target']['name']}"
            programs.append(Program(name, message["executable"], package, list_tests(message["executable"], package)))
    return programs, cargo.returncode == 0


def read_workspace(directory: Path) -> Workspace:
    metadata = subprocess.run([CARGO, "metadata", "--no-deps", "--format-version=1"], cwd=directory, stdout=subprocess.PIPE, check=True)
    return Workspace({package["name"]: parse_package(package, directory) for package in json.loads(metadata.stdout)["packages"]}, LEFT_OUT)


def failed_tests(outcomes: list[tuple[str, Outcome]]) -> set[str]:
    """Returns the failures as `PROGRAM TEST`. A program that crashed or hung has an entry that no test name can excuse."""
    failures = set()
    for job, outcome in outcomes:
        program = job.split()[0]
        tests = {" ".join(test.split()) for test in FAILED.findall(outcome.output)} if outcome.failed else set()
        failures |= {f"{program} {test}" for test in tests}
        if len(tests) < outcome.failed:
            failures.add(f"{program} ended before it had run all tests")
    return failures


def verdict(release: Release, outcomes: list[tuple[str, Outcome]], is_compiled: bool) -> list[str]:
    """Returns a line for each reason why the step fails."""
    failures = failed_tests(outcomes)
    problems = [f"fails: {name}" for name in sorted(failures - release.excused_tests)]
    problems += [f"is listed, but does not fail: {name}" for name in sorted(release.excused_tests - failures)]

    if not is_compiled:
        problems.append("some tests no longer compile, see the errors above")
    if not outcomes:
        problems.append("no test has run")
    return problems


def main() -> int:
    release = Release(sys.argv[1], set(), set()) if len(sys.argv) > 1 else parse_list(LIST.read_text())
    directory = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "released/source").resolve()
    # The test support of the release would otherwise look for the servers below its own copy.
    os.environ["BACKENDS_HOME"] = str(ROOT / (os.environ.get("BACKENDS_HOME") or ".backends"))

    exit_on_signals()
    prepare(release, directory)
    workspace = read_workspace(directory)
    programs, is_compiled = build(workspace, directory)

    reserve(exclusive=True)
    jobs = plan.jobs(programs, plan.Filter(basic=True, extended=False, twins=False, backends=(plan.NO_SERVER, "redis")))
    servers = prepare_jobs(jobs, workspace, Setup())
    scheduler = Scheduler(servers, PROGRAMS)
    try:
        scheduler.run(jobs, [])
    finally:
        servers.stop_all_but(set())

    problems = verdict(release, scheduler.outcomes, is_compiled)
    passed = sum(outcome.passed for _, outcome in scheduler.outcomes)
    print(f"\n{passed} tests of {release.commit} passed; {len(release.excused_tests) + len(release.excused_files)} entries in the list")
    for problem in problems:
        print(problem)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
