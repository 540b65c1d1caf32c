"""Reads from the list of tests which tier a test belongs to, which servers it needs, and whether it runs alone.

A trial is listed as `[postgres] module::case [+kafka] [extended]`. The last two labels come from `Setup::also_needs` and `Suite::extended`
of testkit. A plain test function is in the second tier if it is in a module named `extended`.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from programs import THREADS, THREADS_ON_SERVERS, Outcome, Program, build_in_spare_time, run_doctests, run_tests

# The labels of trials, such as `[redis]`, in the order in which they run. All other tests belong to the family NO_SERVER.
NO_SERVER = "none"
BROWSER = "chromium"
FAMILIES = ["kafka", "postgres", "scylla", "redis", NO_SERVER, "kafka-cluster", "scylla-cluster", "redis-cluster", "valkey", BROWSER]
# The labels of trials that need no server.
LOCAL_LABELS = ["memory", "disk"]

# All trials with these labels are in the second tier.
EXTENDED_LABELS = ["valkey", "redis-cluster", "kafka-cluster", "scylla-cluster", BROWSER]

# A *twin* repeats a test of a single server under one of these labels. Redis Cluster has none, since only a cluster refuses keys in two slots.
TWIN_LABELS = {"kafka-cluster": "kafka", "scylla-cluster": "scylla"}
# These programs have no twins: they connect to each cluster, and run each pattern on it from end to end.
END_TO_END = re.compile(r"^(backends|bins)/")

# These tests assert a tight bound on the real clock.
ALONE = re.compile(r"_in_time( |$)")


class Job(NamedTuple):
    """Tests of one family that run in one process."""
    name: str
    family: str
    servers: set[str]
    is_alone: bool
    run: Callable[[], Outcome]


class Filter(NamedTuple):
    """Selects tests. An empty `backends` or `name` selects all."""
    basic: bool
    extended: bool
    twins: bool
    backends: tuple[str, ...] = ()
    name: str = ""

    def selects(self, program: Program, test: str) -> bool:
        is_in_tier = self.extended if is_extended(test) else self.basic
        is_on_backend = not self.backends or label_of(test) in self.backends or family_of(test) in self.backends
        return is_in_tier and is_on_backend and self.name in test and (self.twins or not is_twin(program, test))

    def selects_doctests(self) -> bool:
        return self.basic and not self.name and (not self.backends or NO_SERVER in self.backends)


def label_of(test: str) -> str:
    return test[1:].partition("]")[0] if test.startswith("[") else ""


def family_of(test: str) -> str:
    label = label_of(test)
    return label if label in FAMILIES else NO_SERVER


def servers_of(test: str) -> set[str]:
    own = {family_of(test)} - {NO_SERVER, BROWSER}
    return own | {label[2:-1] for label in test.split() if label.startswith("[+")}


def is_extended(test: str) -> bool:
    return family_of(test) in EXTENDED_LABELS or test.endswith(" [extended]") or "extended" in test.split("::")[:-1]


def is_twin(program: Program, test: str) -> bool:
    """All tests on Valkey count as twins, and so do the conformance suites under other isolation levels."""
    family = family_of(test)
    if family in TWIN_LABELS:
        return test.replace(family, TWIN_LABELS[family], 1) in program.tests and not END_TO_END.search(program.name)
    return family == "valkey" or (family == "postgres" and program.name.endswith("/conformance") and is_extended(test))


def doctests(selection: list[str]) -> Job:
    """`selection` has the arguments that built the programs."""
    return Job("examples in the documentation", NO_SERVER, set(), False, partial(run_doctests, selection))


def remaining_build(selection: list[str], built: list[Program]) -> Job:
    """Adds all programs of `selection` to `built`."""
    return Job("build of unit tests and examples", NO_SERVER, set(), False, partial(build_in_spare_time, selection, built))


def jobs(programs: list[Program], wanted: Filter) -> list[Job]:
    """Returns the jobs of the selected tests in the order of their start."""
    found = []

    # Programs with private servers take longest, so they start first.
    for program in sorted(programs, key=lambda program: (not program.name.endswith("/servers"), program.name)):
        groups: dict[tuple[str, bool], list[str]] = {}
        for test in program.tests:
            if wanted.selects(program, test):
                groups.setdefault((family_of(test), bool(ALONE.search(test))), []).append(test)

        for (family, is_alone), tests in groups.items():
            name = program.name + ("" if family == NO_SERVER else f" [{family}]") + (" alone" if is_alone else "")
            servers = {kind for test in tests for kind in servers_of(test)}
            threads = THREADS_ON_SERVERS if servers else THREADS
            found.append(Job(name, family, servers, is_alone, partial(run_tests, program, tests, 1 if is_alone else threads)))

    return sorted(found, key=lambda job: (FAMILIES.index(job.family), job.is_alone))


def count(programs: list[Program], wanted: Filter) -> int:
    return sum(wanted.selects(program, test) for program in programs for test in program.tests)
