"""Decides by the name of a test which tier it belongs to, which servers it needs, and whether it runs alone."""
from __future__ import annotations

import re
from typing import NamedTuple

from programs import Program

# The label of a trial, such as `[redis]`, and the servers that run for it. Families run in this order. Tests of Kafka and CQL copy records
# from and to other servers.
FAMILIES = {
    "kafka": ["kafka", "redis", "postgres"],
    "scylla": ["scylla", "kafka", "redis"],
    "postgres": ["postgres", "redis"],
    "redis": ["redis"],
    "": [],
    "kafka-cluster": ["kafka-cluster"],
    "scylla-cluster": ["scylla-cluster"],
    "redis-cluster": ["redis-cluster"],
    "valkey": ["valkey"],
    "chromium": [],
}

# The second tier. Its patterns are searched in the name of the program, followed by the name of the test.
EXTENDED_LABELS = ["valkey", "redis-cluster", "kafka-cluster", "scylla-cluster", "chromium"]
EXTENDED_NAMES = [
    r"\[redis\] .*(cluster|failover)",  # private clusters
    r"\b(repeatable_read|serializable)::",  # twins of the default isolation level
    r"\bkills\b|(after|survive)_kills|survive_killed",  # series of kills
    r"whatever_a_dead_process|whichever_process_dies|may_die_between|dies_anywhere",  # a death at every step
]

# These tests assert a tight bound on the real clock.
ALONE = re.compile(r"_in_time$")


class Job(NamedTuple):
    """The tests of one program that need the same servers."""
    program: Program
    family: str
    is_alone: bool
    tests: list[str]

    @property
    def name(self) -> str:
        family = f" [{self.family}]" if self.family else ""
        return self.program.name + family + (" alone" if self.is_alone else "")


def family_of(test: str) -> str:
    label = test[1:].partition("]")[0] if test.startswith("[") else ""
    return label if label in FAMILIES else ""


def is_extended(program: Program, test: str) -> bool:
    return family_of(test) in EXTENDED_LABELS or any(re.search(pattern, f"{program.name} {test}") for pattern in EXTENDED_NAMES)


def jobs(programs: list[Program], basic: bool, extended: bool) -> list[Job]:
    """Returns the jobs of the selected tiers in the order of their start."""
    found: dict[tuple[str, str, bool], Job] = {}
    for program in programs:
        for test in program.tests:
            if extended if is_extended(program, test) else basic:
                job = Job(program, family_of(test), bool(ALONE.search(test)), [])
                found.setdefault((program.executable, job.family, job.is_alone), job).tests.append(test)

    order = list(FAMILIES)
    # Programs with private servers take longest, so they start first.
    return sorted(found.values(), key=lambda job: (order.index(job.family), job.is_alone, not job.program.name.endswith("/servers"), job.name))
