"""What scripts/test and scripts/backends decide on each system: scripts/check scripts"""

import importlib
import json
import os
import re
import runpy
import sys
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

from machine import MARK, ROOT, Machine, is_linux

SYSTEMS = ["darwin", "linux"] if is_linux() else ["darwin"]


def script_module(name: str) -> Any:
    directories = [str(ROOT / "scripts" / directory) for directory in ("backends.d", "figures.d", "test.d")]
    with mock.patch.object(sys, "path", [*directories, *sys.path]):
        return importlib.import_module(name)


class Case(unittest.TestCase):
    def machine(self, system: str, has_docker: bool, is_root: bool = False) -> Machine:
        machine = Machine(system, has_docker, is_root)
        self.addCleanup(machine.close)
        return machine

    def succeeds(self, result: tuple[int, str]) -> str:
        status, output = result
        self.assertEqual(status, 0, output)
        return output


class Test(Case):
    def test_a_mac_with_docker_runs_the_tests_on_containers(self) -> None:
        mac = self.machine("darwin", has_docker=True)
        before_build, _, after_build = self.succeeds(mac.test()).partition("BUILDING")

        self.assertRegex(mac.log(), r"(?s)redis.yml --profile single up -d --wait.*\ntrial .*redis.yml --profile single down")
        self.assertIn("trial servers=redis,kafka,scylla,postgres backends=\n", mac.log())
        self.assertIn("skipping the tests that start their own redis", before_build)
        self.assertRegex(after_build, "1 passed, 0 failed.*\n\nWARNING: NOT ALL TESTS HAVE RUN\nskipped: ")

    def test_a_mac_without_docker_skips_all_servers_before_the_build(self) -> None:
        mac = self.machine("darwin", has_docker=False)
        mac.install("redis-server", "echo Redis server v=8.2.1")
        before_build, _, _ = self.succeeds(mac.test()).partition("BUILDING")

        for kind in ("redis", "kafka", "scylla", "postgres"):
            self.assertIn(f"skipping the tests on {kind} (runs natively on Linux only", before_build)
        self.assertIn("trial servers= backends=\n", mac.log())

    def test_ci_ends_before_the_build_if_a_server_cannot_run(self) -> None:
        mac = self.machine("darwin", has_docker=False)
        mac.variables["CI"] = "true"
        status, output = mac.test()

        self.assertEqual(status, 1)
        self.assertIn("CI skips nothing", output)
        self.assertNotIn("BUILDING", output)

    def test_a_server_of_the_user_is_skipped_and_only_read(self) -> None:
        mac = self.machine("darwin", has_docker=True)
        mac.redis.listen("redis")
        before_build, _, _ = self.succeeds(mac.test()).partition("BUILDING")

        self.assertRegex(before_build, r"skipping the tests on redis \(port .* is taken")
        self.assertIn("trial servers=kafka,scylla,postgres backends=\n", mac.log())
        self.assertEqual(set(mac.redis.commands), {"CONFIG"})

    def test_without_openssl_no_feature_is_selected_that_needs_it(self) -> None:
        mac = self.machine("darwin", has_docker=False)
        mac.uninstall("pkg-config")
        mac.install("brew")
        output = self.succeeds(mac.test("-p", "saga"))

        self.assertIn("--package=saga --package=workspace-hack --features backends/redis,backends/kafka,backends/scylla,shop/cql\n",
                      mac.log())
        self.assertIn("brew install pkgconf openssl", output)

    def test_without_a_cxx_compiler_kafka_is_skipped_before_the_build(self) -> None:
        machine = self.machine("darwin", has_docker=False)
        machine.uninstall("c++")
        before_build, _, _ = self.succeeds(machine.test()).partition("BUILDING")

        self.assertIn("skipping the tests of Kafka, since a C++ compiler is missing: sudo apt-get install g++", before_build)
        self.assertNotRegex(machine.log(), "cargo test.*(kafka|--all-features)")

        machine.install("own-compiler")
        machine.variables["CXX"] = "own-compiler -pipe"
        self.assertNotIn("C++", self.succeeds(machine.test()))

    def test_with_a_space_in_the_target_directory_kafka_is_skipped_before_the_build(self) -> None:
        machine = self.machine("darwin", has_docker=False)
        machine.install_cargo(target="my target")
        before_build, _, _ = self.succeeds(machine.test()).partition("BUILDING")

        self.assertRegex(before_build, "skipping the tests of Kafka, .*/my target', which has a space: set CARGO_TARGET_DIR")
        self.assertNotRegex(machine.log(), "cargo test.*(kafka|--all-features)")

    def test_a_space_counts_only_where_it_breaks_the_build(self) -> None:
        space_in_path = script_module("prerequisites").space_in_path
        work = self.machine("darwin", has_docker=False).work
        (work / "link").symlink_to(work / "my target")

        self.assertIn("my target", space_in_path(work, work / "link"))
        self.assertIsNone(space_in_path(work / "patterns copy", work / "target"))
        (work / "patterns").mkdir()
        self.assertIn("move the checkout", space_in_path(work / "patterns copy", work / "target"))
        self.assertIsNone(space_in_path(work / "patterns", work / "target"))

    def test_few_tests_run_at_once_on_servers_and_where_the_load_is_unknown(self) -> None:
        for has_cpu_times, expected in [(True, (4, 10, 4)), (False, (3, 3, 3))]:
            with mock.patch.object(os, "process_cpu_count", return_value=10), \
                    mock.patch.object(Path, "exists", return_value=has_cpu_times):
                settings = runpy.run_path(str(ROOT / "scripts/test.d/programs.py"))
            self.assertEqual((settings["PROGRAMS"], settings["THREADS"], settings["THREADS_ON_SERVERS"]), expected)

    def test_only_root_installs_packages(self) -> None:
        for is_root in (False, True):
            with self.subTest(is_root=is_root):
                machine = self.machine("darwin", has_docker=False, is_root=is_root)
                machine.install("apt-get", ': >"$WORK/installed"')
                machine.install("pkg-config", 'test -e "$WORK/installed"')
                output = self.succeeds(machine.test("-p", "saga"))

                self.assertEqual("apt-get install pkg-config libssl-dev -y" in machine.log(), is_root)
                self.assertEqual("--all-features" in machine.log(), is_root)
                self.assertEqual("sudo apt-get install pkg-config libssl-dev" in output, not is_root)


@unittest.skipUnless(is_linux(), "only Linux runs servers natively")
class Compose(Case):
    def test_linux_starts_no_container_although_docker_answers(self) -> None:
        linux = self.machine("linux", has_docker=True)
        output = self.succeeds(linux.test())

        # The simulated machine cannot get a native Redis, and Docker does not stand in for it.
        self.assertIn("skipping the tests on redis", output)
        self.assertNotIn("docker-compose", linux.log())
        self.assertRegex(linux.log(), "trial servers=(?!redis)")

    def test_the_flag_selects_compose_whatever_the_environment_says(self) -> None:
        linux = self.machine("linux", has_docker=True)
        linux.variables["BACKENDS_NATIVE"] = "1"
        self.succeeds(linux.test("--compose"))

        self.assertRegex(linux.log(), r"(?s)redis.yml --profile single up -d --wait.*\ntrial .*redis.yml --profile single down")
        self.assertIn("trial servers=redis,kafka,scylla,postgres ", linux.log())

    def test_the_flag_fails_before_the_build_without_docker(self) -> None:
        status, output = self.machine("linux", has_docker=False).test("--compose")

        self.assertEqual(status, 1)
        self.assertIn("--compose needs Docker", output)
        self.assertNotIn("BUILDING", output)

    def test_a_container_that_runs_already_is_used_without_the_flag(self) -> None:
        linux = self.machine("linux", has_docker=True)
        linux.redis.listen(MARK)
        self.succeeds(linux.test())

        self.assertIn("trial servers=redis", linux.log())
        self.assertNotIn("docker-compose", linux.log())


@unittest.skipUnless(is_linux(), "only Linux builds in two parts")
class SecondBuild(Case):
    def test_unit_tests_are_compiled_while_the_others_run_and_each_test_runs_once(self) -> None:
        linux = self.machine("linux", has_docker=False)
        linux.variables["UNIT_TESTS"] = "compile"
        output = self.succeeds(linux.test())

        self.assertRegex(linux.log(), r"(?s)--all-features --test=\* --no-run.*--all-features --no-run")
        self.assertEqual(re.findall(r"(?m)^(\S+) --test-threads", linux.log()), ["program", "unit-tests"])
        self.assertIn("2 passed, 0 failed", output)
        self.assertCountEqual(re.findall(r"(?m)^ *(\d+/\S+) ", output), ["1/3+", "2/3+", "3/3+", "4/4"])

    def test_a_compile_error_in_a_unit_test_is_shown_and_fails_the_run(self) -> None:
        linux = self.machine("linux", has_docker=False)
        linux.variables["UNIT_TESTS"] = "fail"
        status, output = linux.test()

        self.assertEqual(status, 1)
        self.assertRegex(output, "(?s)error: mismatched types.*failed: build of unit tests and examples")


class Backends(Case):
    def test_each_kind_runs_where_the_system_allows(self) -> None:
        expected = {
            ("linux", True): {"redis": "natively", "kafka": "by Docker", "scylla-cluster": "by Docker"},
            ("linux", False): {"redis": "natively", "kafka": "natively", "scylla-cluster": "natively"},
            ("darwin", True): {"redis": "by Docker", "kafka": "by Docker"},
            ("darwin", False): {},
        }
        for system in SYSTEMS:
            for has_docker in (False, True):
                with self.subTest(system=system, has_docker=has_docker):
                    _, output = self.machine(system, has_docker).backends("check", "redis", "kafka", "scylla-cluster")
                    self.assertEqual(dict(re.findall(r"(?m)^(\S+) +(natively|by Docker)", output)), expected[system, has_docker])
                    self.assertEqual("sudo ifconfig lo0 alias" in output, (system, has_docker) == ("darwin", True))

    def test_redis_without_a_program_starts_by_compose_and_is_not_installed(self) -> None:
        for system in SYSTEMS:
            with self.subTest(system=system):
                machine = self.machine(system, has_docker=True)
                self.assertEqual(machine.backends("fetch", "redis")[0], 1)
                self.assertEqual(machine.backends("up", "--native", "redis")[0], 1)
                self.succeeds(machine.backends("up", "redis"))
                self.assertIn("redis:8.8.0 (Docker)", self.succeeds(machine.backends("status", "redis")))

    def test_containers_that_the_user_has_started_are_used_and_left_running(self) -> None:
        machine = self.machine(SYSTEMS[-1], has_docker=True)
        machine.redis.listen(MARK)

        # A record of processes that have ended since.
        record = machine.work / "home/run/redis.json"
        record.parent.mkdir(parents=True)
        record.write_text(json.dumps({"docker": False, "ready": True, "servers": {"redis": {"pid": os.getpid(), "identity": "old/1"}}}))

        self.assertIn("already up", self.succeeds(machine.backends("up", "redis")))
        self.succeeds(machine.backends("status", "redis"))
        self.assertIn("left running", self.succeeds(machine.backends("down", "redis")))
        self.assertNotIn("docker-compose", machine.log())

    def test_a_server_that_took_the_port_of_a_recorded_container_is_only_read(self) -> None:
        machine = self.machine(SYSTEMS[-1], has_docker=True)
        self.succeeds(machine.backends("up", "redis"))
        machine.redis.mark = "redis"
        machine.redis.commands.clear()

        for command, failure in [("status", 3), ("check", 1)]:
            status, output = machine.backends(command, "redis")
            self.assertEqual(status, failure)
            self.assertIn(f"lacks the mark {MARK}", output)
        self.assertEqual(set(machine.redis.commands), {"CONFIG"})

    def test_postgres_does_not_run_as_root(self) -> None:
        postgres = script_module("kinds").all_kinds(Path("home"))["postgres"]
        postgres.server = "postgres"
        for user, program in [(0, "setpriv"), (1000, "postgres")]:
            with mock.patch.object(os, "getuid", return_value=user):
                self.assertEqual(postgres.command(postgres.nodes[0])[0], program)

    def test_the_marks_are_those_of_the_compose_files_and_of_the_tests(self) -> None:
        known_to_tests = dict(re.findall(r'(?s)name: "(.+?)".*?mark: "(.+?)"', (ROOT / "crates/launcher/src/shared.rs").read_text()))
        kinds = script_module("kinds").all_kinds(Path("home"))

        self.assertEqual({name: kind.mark for name, kind in kinds.items()}, known_to_tests)
        for kind in kinds.values():
            self.assertRegex((ROOT / kind.compose[0]).read_text(), rf"(syslog-ident |CLUSTER_ID: |cluster.name.){kind.mark}\s")


class Java(Case):
    def setUp(self) -> None:
        self.linux = self.machine("linux", has_docker=False)
        self.home = self.linux.work / "home"
        self.kinds = script_module("kinds").all_kinds(self.home)
        self.downloads = script_module("downloads")

        jars = self.home / "jars"
        jars.mkdir(parents=True)
        self.enterContext(mock.patch.object(self.downloads, "jars", return_value=jars))

    def install(self, kind: str, java: Path) -> None:
        with mock.patch.object(self.downloads, "java", return_value=java):
            self.kinds[kind].install(print)

    def test_tests_find_the_java_of_each_server(self) -> None:
        new, old = self.linux.install("java-25"), self.linux.install("java-17")
        self.install("kafka", new)
        self.install("scylla", old)

        self.assertEqual([(self.home / "bin" / link).readlink() for link in ("java", "cassandra-java")], [new, old])

    def test_each_server_has_a_java_to_download(self) -> None:
        for kind in ("kafka", "scylla"):
            self.assertIn(f"java-{self.kinds[kind].java_versions[0]}", self.downloads.tools())

    def test_the_archive_of_classes_is_kept_until_the_java_changes(self) -> None:
        first, second = self.linux.install("java-25"), self.linux.install("java-26")
        self.install("kafka", first)
        archive = self.kinds["kafka"].archive
        archive.touch()

        self.install("kafka", first)
        self.assertTrue(archive.exists())
        self.install("kafka", second)
        self.assertFalse(archive.exists())
