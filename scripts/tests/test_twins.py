"""Which tests scripts/test --no-twins leaves out: scripts/check scripts"""

import unittest
from pathlib import Path

from test_systems import script_module


def kept(program: str, tests: list[str]) -> list[str]:
    whole = script_module("programs").Program(program, "", Path(), tests)
    selected = set()
    plan = script_module("plan")
    for job in plan.jobs([whole], plan.Filter(basic=True, extended=True, twins=False)):
        run_program, run_tests, _threads = job.run.args
        # The runner names the tests to skip, so it has to know all of them.
        assert run_program.tests == tests
        selected.update(run_tests)
    return [test for test in tests if test in selected]


class Test(unittest.TestCase):
    def test_a_test_that_needs_a_cluster_stays(self) -> None:
        tests = ["[kafka] order", "[kafka-cluster] order", "[kafka-cluster] killed_broker"]
        self.assertEqual(kept("pubsub/servers", tests), ["[kafka] order", "[kafka-cluster] killed_broker"])

    def test_redis_cluster_stays_and_valkey_goes(self) -> None:
        tests = ["[redis] order", "[redis-cluster] order", "[valkey] order"]
        self.assertEqual(kept("streams/conformance", tests), tests[:2])

    def test_the_commands_still_run_on_each_cluster(self) -> None:
        tests = ["[scylla] oracle", "[scylla-cluster] oracle"]
        self.assertEqual(kept("bins/cqrs/servers", tests), tests)

    def test_only_conformance_suites_lose_the_other_isolation_levels(self) -> None:
        tests = ["[postgres] order", "[postgres] serializable::order [extended]"]
        self.assertEqual(kept("cqrs/conformance", tests), tests[:1])
        self.assertEqual(kept("cqrs/servers", tests), tests)
