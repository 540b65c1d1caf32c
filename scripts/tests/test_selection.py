"""What a partial run of scripts/test builds, starts and runs: scripts/check scripts"""

import re
import subprocess
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import test_systems
from machine import ROOT
from repository import Repository
from test_systems import script_module

TESTS = ["rule::retries", "[memory] retries", "[disk] order", "[redis] retries", "[redis] retries_long [extended]",
         "[postgres] order", "[kafka] order", "[valkey] order"]


def jobs(program: str, tests: list[str], extended: bool = False, **filters: Any) -> list[Any]:
    plan = script_module("plan")
    whole = script_module("programs").Program(program, "", Path(), tests)
    return list(plan.jobs([whole], plan.Filter(basic=True, extended=extended, twins=True, **filters)))


class Filters(unittest.TestCase):
    def check(self, tests: list[str], servers: list[str], **filters: Any) -> None:
        selected = jobs("saga/conformance", TESTS, **filters)
        self.assertCountEqual([test for job in selected for test in job.run.args[1]], tests)
        self.assertEqual({kind for job in selected for kind in job.servers}, set(servers))

    def test_none_selects_all_tests_without_a_server(self) -> None:
        self.check(["rule::retries", "[memory] retries", "[disk] order"], [], backends=("none",))

    def test_a_backend_selects_its_trials_and_only_its_server(self) -> None:
        self.check(["[redis] retries", "[postgres] order"], ["redis", "postgres"], backends=("redis", "postgres"))
        self.check(["[disk] order"], [], backends=("disk",))

    def test_a_name_is_searched_within_the_selected_backends_and_tiers(self) -> None:
        self.check(["rule::retries", "[memory] retries", "[redis] retries"], ["redis"], name="retries")
        self.check(["[redis] retries", "[redis] retries_long [extended]"], ["redis"], name="retries", backends=("redis",), extended=True)

    def test_a_second_server_starts_only_for_the_test_that_needs_it(self) -> None:
        tests = ["[postgres] relays [+kafka]", "[postgres] order_unlike_kafka"]
        self.assertEqual([job.servers for job in jobs("streams/servers", tests)], [{"postgres", "kafka"}])
        self.assertEqual([job.servers for job in jobs("streams/servers", tests, name="order")], [{"postgres"}])

    def test_only_a_declaration_takes_a_test_out_of_the_gate(self) -> None:
        gate = ["kills::a_lease_is_extended", "leases::extended", "[redis] cluster_failover"]
        rest = ["extended::order", "disk::extended::order", "[postgres] relays [+kafka] [extended]"]
        self.assertCountEqual([test for job in jobs("saga/it", gate + rest) for test in job.run.args[1]], gate)

    def test_a_test_with_a_tight_bound_runs_alone_in_either_tier(self) -> None:
        tests = ["[redis] ends_in_time", "[redis] moves_in_time [extended]"]
        self.assertEqual([job.is_alone for job in jobs("saga/servers", tests, extended=True)], [True])

    def test_only_tests_without_a_server_get_a_thread_for_each_cpu(self) -> None:
        plan = script_module("plan")
        program = script_module("programs").Program("saga/conformance", "", Path(), ["[memory] order", "[redis] order"])
        with mock.patch.multiple(plan, THREADS=16, THREADS_ON_SERVERS=4):
            selected = plan.jobs([program], plan.Filter(basic=True, extended=False, twins=True))
        self.assertEqual({job.family: job.run.args[2] for job in selected}, {"none": 16, "redis": 4})


class Command(test_systems.Case):
    def test_only_the_selected_package_is_built_and_only_its_server_started(self) -> None:
        mac = self.machine("darwin", has_docker=True)
        output = self.succeeds(mac.test("--only", "saga"))

        self.assertCountEqual(re.findall(r"(?m)^ *(\d+/\S+) ", output), ["1/2", "2/2"])
        self.assertRegex(mac.log(), "cargo test --package=saga --package=workspace-hack --all-features --features backends/.* --no-run")
        self.assertIn("trial servers=redis ", mac.log())
        self.assertNotRegex(mac.log(), "--workspace|docker-compose.(kafka|scylladb|postgres)")

    def test_a_selection_without_tests_fails_and_starts_nothing(self) -> None:
        mac = self.machine("darwin", has_docker=True)
        status, output = mac.test("--only", "saga", "--name", "misspelt")

        self.assertEqual(status, 1)
        self.assertIn("none of the 1 tests of these packages was selected", output)
        self.assertNotIn("docker", mac.log())

    def test_a_change_that_affects_no_test_of_a_backend_passes(self) -> None:
        mac = self.machine("darwin", has_docker=False)
        mac.install("git")
        output = self.succeeds(mac.test("--changed", "--backend", "kafka"))

        self.assertIn("no package", output)
        self.assertRegex(mac.log(), "--package=testkit .* --test=tidy")

    def test_a_mistake_is_named_before_the_build(self) -> None:
        mac = self.machine("darwin", has_docker=False)
        for arguments, message in [(["--only", "sagas"], "unknown package 'sagas': try one of saga\n"),
                                   (["--only", "x"], "try one of backends, saga, shop"),
                                   (["--only", "saga", "shop"], "separated by commas"),
                                   (["--backend", "redis,mysql"], "unknown backend 'mysql'"),
                                   (["-p", "saga", "--backend", "none"], "select packages with --only")]:
            status, output = mac.test(*arguments)
            self.assertNotEqual(status, 0)
            self.assertIn(message, output)
        self.assertNotIn("cargo test", mac.log())

    def test_other_arguments_reach_cargo_unchanged(self) -> None:
        mac = self.machine("darwin", has_docker=False)
        self.succeeds(mac.test("-psaga", "--test", "it", "retries", "--", "--exact", "--name", "-p"))
        self.assertRegex(mac.log(), r"cargo test --package=saga .* --test it retries -- --exact --name -p\n")

        self.succeeds(mac.test("retries"))
        self.assertIn("cargo test --workspace --all-features retries\n", mac.log())


class Features(unittest.TestCase):
    def tree(self, selection: list[str]) -> set[str]:
        """Returns each crate with its features."""
        command = [script_module("programs").CARGO, "tree", "--quiet", "--locked", "--prefix=none", "--format={p} [{f}]", *selection]
        lines = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
        return {line.removesuffix(" (*)") for line in lines if line}

    def test_a_single_package_gets_the_features_of_the_whole_workspace(self) -> None:
        module = script_module("workspace")
        packages = module.read_packages()
        programs = {name for name, package in packages.items() if not package.has_library}

        for unavailable in ([], ["kafka", "(kafka|scylla)-tls"]):
            workspace = module.Workspace(packages, unavailable)
            # `clock` enables next to nothing, so the features have to come from workspace-hack.
            different = self.tree(workspace.select_all()) ^ self.tree(workspace.select(["clock"]))
            self.assertFalse(sorted(line for line in different if line.split()[0] not in programs),
                             "scripts/test --only would compile these again: add what is missing to crates/dev/workspace_hack/Cargo.toml")


class Changed(unittest.TestCase):
    def setUp(self) -> None:
        package = script_module("workspace").Package
        self.packages = {
            "backends": package(Path("crates/backends"), True, {}, set(), {"testkit"}),
            "saga": package(Path("crates/saga"), True, {}, {"backends", "tokio"}, set()),
            "saga-bin": package(Path("bins/saga"), True, {}, {"saga"}, set()),
            "studies": package(Path("crates/studies"), True, {}, set(), set()),
            "exchange": package(Path("crates/studies/exchange"), True, {}, set(), set()),
            "testkit": package(Path("crates/dev/testkit"), True, {}, set(), set()),
        }
        self.repository = Repository(self)
        self.repository.write(".gitignore", "target/\n")
        self.repository.write("crates/saga/src/lib.rs", 'include_str!("../README.md")')
        self.repository.write("crates/studies/tests/docs.rs", 'include_str!("../../../docs/studies.md")')
        self.repository.write("bins/saga/tests/cli/docs.rs", 'concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/running.md")')
        self.repository.write("bins/saga/tests/cli/restore.rs", 'manual::command("services.md", "curl")')
        self.repository.write("crates/backends/tests/restore.rs", 'const PAGE: &str = "services.md"; const OTHER: &str = "docs/a-b.md";')
        self.repository.commit()

    def affected(self, base: str = "HEAD") -> list[str]:
        changes, root = script_module("changes"), self.repository.root
        return list(changes.affected_packages(changes.changed_files(base, root), self.packages, root))

    def test_each_kind_of_file_affects_what_compiles_or_reads_it(self) -> None:
        expected = {
            "crates/backends/src/script.lua": ["backends", "saga", "saga-bin"],
            "crates/backends/tests/it.rs": ["backends"],
            "crates/dev/testkit/src/lib.rs": ["backends", "testkit"],
            "crates/studies/exchange/src/größe 1.rs": ["exchange"],
            "bins/saga/Cargo.toml": ["saga-bin"],
            "Cargo.lock": sorted(self.packages),
            "docs/studies.md": ["studies"],
            "docs/running.md": ["saga-bin"],
            "docs/services.md": ["backends", "saga-bin"],
            "docs/a-b.md": ["backends"],
            "docs/unread.md": [],
            "services.md": [],
            "README.md": [],
            "crates/saga/target/ignored": [],
        }
        for name, packages in expected.items():
            with self.subTest(name):
                file = self.repository.write(name)
                affected = self.affected()
                file.unlink()
                self.assertEqual(affected, packages)

    def test_a_moved_file_affects_both_packages(self) -> None:
        self.repository.git("mv", "crates/saga/src/lib.rs", "crates/studies/lib.rs")
        self.assertEqual(self.affected(), ["saga", "saga-bin", "studies"])

    def test_a_base_selects_the_commits_of_this_branch_only(self) -> None:
        self.repository.git("branch", "topic")
        self.repository.write("crates/backends/src/lib.rs")
        self.repository.commit()
        self.repository.git("checkout", "topic")
        self.repository.write("bins/saga/src/lib.rs")
        self.repository.commit()

        self.assertEqual(self.affected("main"), ["saga-bin"])
        self.assertEqual(self.affected(), [])
        with self.assertRaisesRegex(SystemExit, "mian"):
            self.affected("mian")
