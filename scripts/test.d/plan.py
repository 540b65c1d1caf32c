"""Decides by the name of a test which tier it belongs to, which servers it needs, and whether it runs alone."""
from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from programs import CPUS, Outcome, Program, run_doctests, run_tests

# The label of a trial, such as `[redis]`, and the servers that run for it. Families run in this order. Some tests copy records from one
# kind of server to another.
FAMILIES = {
    "kafka": ["kafka", "redis", "postgres"],
    "postgres": ["postgres", "kafka", "redis"],
    "scylla": ["scylla", "kafka", "redis"],
    "redis": ["redis"],
    "": [],
    "kafka-cluster": ["kafka-cluster"],
    "scylla-cluster": ["scylla-cluster"],
    "redis-cluster": ["redis-cluster"],
    "valkey": ["valkey"],
    "chromium": [],
}

OTHER_ISOLATION = r"\b(repeatable_read|serializable)::"

# The second tier. Its patterns are searched in the name of the program, followed by the name of the test.
EXTENDED_LABELS = ["valkey", "redis-cluster", "kafka-cluster", "scylla-cluster", "chromium"]
EXTENDED_NAMES = [
    r"\[redis\] .*(cluster|failover)",  # private clusters
    r"^pubsub/servers \[redis\] .*(slot|promoted_replica|master)",  # failovers of private clusters
    OTHER_ISOLATION,
    r"\bkills\b|(after|survive)_kills|survive_killed",  # series of kills
    r"whatever_a_dead_process|whichever_process_dies|may_die_between|dies_anywhere",  # a death at every step
]

# A *twin* repeats a test of a single server under one of these labels. Redis Cluster has none, since only a cluster refuses keys in two slots.
TWIN_LABELS = {"kafka-cluster": "kafka", "scylla-cluster": "scylla"}
# These programs have no twins: they connect to each cluster, and run each pattern on it from end to end.
END_TO_END = re.compile(r"^(backends|bins)/")

# These tests assert a tight bound on the real clock.
ALONE = re.compile(r"_in_time$")


class Job(NamedTuple):
    """Tests that need the same servers, and run in one process."""
    name: str
    family: str
    is_alone: bool
    run: Callable[[], Outcome]


def family_of(test: str) -> str:
    label = test[1:].partition("]")[0] if test.startswith("[") else ""
    return label if label in FAMILIES else ""


def is_extended(program: Program, test: str) -> bool:
    return family_of(test) in EXTENDED_LABELS or any(re.search(pattern, f"{program.name} {test}") for pattern in EXTENDED_NAMES)


def is_twin(program: Program, test: str) -> bool:
    """All tests on Valkey count as twins, and so do the conformance suites under other isolation levels."""
    family = family_of(test)
    if family in TWIN_LABELS:
        return test.replace(family, TWIN_LABELS[family], 1) in program.tests and not END_TO_END.search(program.name)
    return family == "valkey" or (program.name.endswith("/conformance") and bool(re.search(OTHER_ISOLATION, test)))


def doctests(selection: list[str]) -> Job:
    """`selection` has the arguments that built the programs."""
    return Job("examples in the documentation", "", False, partial(run_doctests, selection))


def jobs(programs: list[Program], basic: bool, extended: bool, twins: bool) -> list[Job]:
    """Returns the jobs of the selected tiers in the order of their start."""
    found = []

    # Programs with private servers take longest, so they start first.
    for program in sorted(programs, key=lambda program: (not program.name.endswith("/servers"), program.name)):
        groups: dict[tuple[str, bool], list[str]] = {}
        for test in program.tests:
            is_in_tier = extended if is_extended(program, test) else basic
            if is_in_tier and (twins or not is_twin(program, test)):
                groups.setdefault((family_of(test), bool(ALONE.search(test))), []).append(test)

        for (family, is_alone), tests in groups.items():
            name = program.name + (f" [{family}]" if family else "") + (" alone" if is_alone else "")
            found.append(Job(name, family, is_alone, partial(run_tests, program, tests, 1 if is_alone else CPUS)))

    order = list(FAMILIES)
    return sorted(found, key=lambda job: (order.index(job.family), job.is_alone))
