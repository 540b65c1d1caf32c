"""What .ci/run keeps between runs, and which steps .ci/full skips: scripts/check scripts"""

import os
import re
import shutil
import subprocess
import sys
import unittest

from machine import ROOT, is_linux
from repository import Repository

# Records its call. It fails if FAIL matches the call, and kills the calling script if KILL does.
STAND_IN = '''#!/usr/bin/env bash
call="$(basename "$0") $*"
echo "$call" >>"$LOG"
[[ ! $call =~ ${KILL:-^$} ]] || kill -KILL "$PPID"
[[ ! $call =~ ${FAIL:-^$} ]] || exit 1
case $call in
    "cargo tree"*) printf 'saga v0.1.0\\n\\nclock v0.1.0\\n' ;;
    "rustc -vV") echo "${COMPILER:-1.100}" ;;
    "rustc --print target-libdir"*) echo "${TARGET_LIBRARIES:-/missing}" ;;
    "cargo generate-lockfile") [[ ! -e Cargo.lock ]] && echo newest >Cargo.lock ;;
    "cargo test"*) echo "with $(cat Cargo.lock) ${REQUIRE_SERVERS-} ${POSTGRES_TEST_URL-}" >>"$LOG" ;;
    "test ") mkdir -p "$CARGO_TARGET_DIR" "$BACKENDS_HOME" && echo run | tee -a "$CARGO_TARGET_DIR/runs" "$BACKENDS_HOME/runs" ;;
esac
'''
SCRIPTS = ["backends", "check", "checks/lint", "package", "python", "test", "tool"]
COMMANDS = ["apt-get", "cargo", "rustc"]


@unittest.skipUnless(is_linux(), "CI runs on Linux")
class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.repository = Repository(self)
        shutil.copytree(ROOT / ".ci", self.repository.root / ".ci", ignore=shutil.ignore_patterns("smoke.d"))
        self.repository.write("scripts/with-target", (ROOT / "scripts/with-target").read_text()).chmod(0o755)
        self.repository.write(".ci/smoke.d/one.sh", "scripts/check smoke")
        self.repository.write(".cargo/config.toml")
        self.repository.write(".gitignore", "target/\n")
        for name in [*(f"scripts/{script}" for script in SCRIPTS), *(f"bin/{command}" for command in COMMANDS)]:
            self.repository.write(name, STAND_IN).chmod(0o755)
        self.repository.commit()
        self.cache = self.repository.outside / "cache"

    def run_script(self, *command: str, **variables: str) -> tuple[int, list[str]]:
        """Returns the exit status, and the calls of the stand-ins."""
        log = self.repository.outside / "log"
        log.write_text("")
        path = f"{self.repository.root / 'bin'}{os.pathsep}{os.environ['PATH']}"
        environment = {"PATH": path, "LOG": str(log), "CI_CACHE": str(self.cache), **variables}

        status = subprocess.run(command, cwd=self.repository.root, env=environment, capture_output=True, check=False).returncode
        return status, [call.strip() for call in log.read_text().splitlines() if not call.startswith("apt-get")]


class Gate(Case):
    def runs_in(self, directory: str) -> int:
        return len((self.cache / directory / "runs").read_text().split())

    def test_the_cache_is_kept_but_the_workspace_is_compiled_again(self) -> None:
        self.assertEqual(self.run_script(".ci/run")[0], 0)
        status, calls = self.run_script(".ci/run")

        self.assertEqual((status, self.runs_in("compiled"), self.runs_in("servers")), (0, 2, 2))
        self.assertLess(calls.index("cargo clean --quiet --locked --package=saga --package=clock"), calls.index("check clippy"))
        self.assertFalse((self.repository.root / "target").exists())

    def test_each_failure_fails_the_gate_stops_the_servers_and_keeps_the_cache(self) -> None:
        self.run_script(".ci/run")
        for failing in ["cargo tree", "cargo clean", "lint", "check clippy", "test", "check smoke"]:
            with self.subTest(failing):
                status, calls = self.run_script(".ci/run", FAIL=f"^{failing}")
                self.assertEqual((status, calls[-1]), (1, "backends down"))
        self.assertEqual(self.runs_in("compiled"), 2)

    def test_compiled_crates_are_dropped_after_a_killed_run_or_with_other_settings(self) -> None:
        self.run_script(".ci/run")
        self.run_script(".ci/run", KILL="clippy")
        self.run_script(".ci/run")
        self.assertEqual((self.runs_in("compiled"), self.runs_in("servers")), (1, 2))

        self.run_script(".ci/run", COMPILER="1.101")
        self.assertEqual((self.runs_in("compiled"), self.runs_in("servers")), (1, 3))

        self.repository.write(".cargo/config.toml", "[env]\n")
        self.run_script(".ci/run", COMPILER="1.101")
        self.assertEqual((self.runs_in("compiled"), self.runs_in("servers")), (1, 4))


class Full(Case):
    def test_a_second_call_repeats_only_the_steps_that_failed(self) -> None:
        command = [".ci/full", "docs", "tests", "models"]
        self.assertEqual(self.run_script(*command, FAIL="--rest"), (1, ["check docs", "test --rest", "check models"]))
        self.assertEqual(self.run_script(*command), (0, ["test --rest"]))
        self.assertEqual(self.run_script(*command), (0, []))

    def test_a_step_runs_again_on_another_commit_or_on_request(self) -> None:
        self.run_script(".ci/full", "docs")
        self.repository.commit()
        self.assertEqual(self.run_script(".ci/full", "docs"), (0, ["check docs"]))
        self.assertEqual(self.run_script(".ci/full", "--again", "docs", FAIL="docs"), (1, ["check docs"]))
        self.assertEqual(self.run_script(".ci/full", "docs"), (0, ["check docs"]))

    def test_with_uncommitted_changes_no_step_is_skipped_or_recorded(self) -> None:
        self.run_script(".ci/full", "docs")
        untracked = self.repository.write("new.rs")
        self.assertEqual(self.run_script(".ci/full", "docs", "models"), (0, ["check docs", "check models"]))

        untracked.unlink()
        self.assertEqual(self.run_script(".ci/full", "docs", "models"), (0, ["check models"]))

    def test_a_step_ends_at_its_first_failed_command(self) -> None:
        status, calls = self.run_script(".ci/full", "archive", FAIL="cargo build")
        self.assertEqual((status, len(calls)), (1, 1))

    def test_the_documented_programs_are_checked_by_their_own_script(self) -> None:
        status, calls = self.run_script(".ci/full", "documented", "docs", FAIL="documented")
        self.assertEqual((status, calls), (1, ["python scripts/checks/documented", "check docs"]))

    def test_an_unknown_step_is_refused_before_any_runs(self) -> None:
        self.assertEqual(self.run_script(".ci/full", "docs", "doc"), (2, []))

    def test_the_workflow_runs_every_step(self) -> None:
        steps = subprocess.run([ROOT / ".ci/full", "--list"], capture_output=True, text=True, check=True).stdout.split()
        self.assertEqual(re.findall(r"step: \[(.*)\]", (ROOT / ".github/workflows/ci.yml").read_text()), [", ".join(steps)])


class Laptop(Case):
    def test_a_command_sees_16_cpus_and_its_status_is_passed_on(self) -> None:
        status, _ = self.run_script(".ci/laptop", sys.executable, "-c", "import os; raise SystemExit(len(os.sched_getaffinity(0)))")
        self.assertEqual(status, 16)


class WithTarget(Case):
    def last_call(self, target: str, **variables: str) -> str:
        status, calls = self.run_script("scripts/with-target", target, "cargo", "clippy", "--", "-Dwarnings", **variables)
        self.assertEqual(status, 0)
        return calls[-1]

    def test_the_active_toolchain_is_used_if_it_has_the_target(self) -> None:
        for target in ["a-msvc", "a-musl"]:
            call = self.last_call(target, TARGET_LIBRARIES=str(self.repository.outside))
            self.assertEqual(call, f"cargo clippy --target {target} -- -Dwarnings")

    def test_otherwise_a_downloaded_compiler_ignores_the_required_version(self) -> None:
        self.assertEqual(self.last_call("a-msvc"), "tool rust-a-msvc cargo clippy --target a-msvc --ignore-rust-version -- -Dwarnings")

    def test_a_downloaded_compiler_builds_the_standard_library_for_linux(self) -> None:
        for target in ["a-linux-musl", "a-linux-gnu"]:
            self.assertIn("-Zbuild-std --", self.last_call(target))


class Platforms(Case):
    def setUp(self) -> None:
        super().setUp()
        self.repository.write("scripts/python", STAND_IN + "mkdir -p .backends/dist/zig\n").chmod(0o755)
        self.pins = self.repository.write("scripts/backends.d/zig.txt", "ziglang==1\n")
        self.repository.write("Cargo.lock")
        self.repository.write("README.md", "# Title\n```rust\nfn first() {}\n```\n```rust\nfn second() {}\n```\n")

    def installs_zig(self, **variables: str) -> bool:
        _, calls = self.run_script(".ci/platforms", "macos-clippy", **variables)
        return any("pip install" in call and "--require-hashes" in call for call in calls)

    def test_zig_is_installed_again_only_after_a_failure_or_with_other_pins(self) -> None:
        self.assertEqual([self.installs_zig(FAIL="pip install"), self.installs_zig(), self.installs_zig()], [True, True, False])
        self.pins.write_text("ziglang==2\n")
        self.assertTrue(self.installs_zig())

    def test_the_first_program_of_the_readme_is_linked_for_macos(self) -> None:
        status, calls = self.run_script(".ci/platforms", "macos-link")
        self.assertEqual(status, 0)
        self.assertRegex(calls[-1], "zigbuild --target aarch64-apple-darwin .*/readme/Cargo.toml$")
        self.assertEqual((self.repository.root / "target/platforms/readme/src/main.rs").read_text(), "fn first() {}\n")

    def test_a_failed_part_fails_the_step(self) -> None:
        status, calls = self.run_script(".ci/full", "platforms", FAIL="zigbuild clippy")
        self.assertEqual(status, 1)
        self.assertIn("zigbuild clippy", calls[-1])

    def test_an_unknown_part_is_refused_before_any_runs(self) -> None:
        self.assertEqual(self.run_script(".ci/platforms", "musl", "mac"), (2, []))


class Fresh(Case):
    def setUp(self) -> None:
        super().setUp()
        self.lock_file = self.repository.write("Cargo.lock", "locked")
        self.repository.commit()

    def test_the_tests_run_on_a_new_resolution_and_the_lock_file_stays(self) -> None:
        for _ in range(2):
            status, calls = self.run_script(".ci/full", "--again", "fresh")
            self.assertEqual((status, calls[-1]), (0, "with newest kafka none"))
            self.assertEqual(self.lock_file.read_text(), "locked")

    def test_a_broker_that_ran_before_is_left_running(self) -> None:
        _, calls = self.run_script(".ci/full", "fresh")
        self.assertEqual([call for call in calls if call.startswith("backends")], ["backends status kafka"])

    def test_a_broker_that_the_step_started_is_stopped_even_after_a_failure(self) -> None:
        for failing, expected in [("^backends status", 0), ("^backends status|--test metrics$", 1)]:
            status, calls = self.run_script(".ci/full", "--again", "fresh", FAIL=failing)
            self.assertIn("backends up kafka", calls)
            self.assertEqual((status, calls[-1]), (expected, "backends down kafka"))

    def test_no_broker_starts_if_the_build_fails(self) -> None:
        status, calls = self.run_script(".ci/full", "fresh", FAIL="--no-run")
        self.assertEqual((status, [call for call in calls if call.startswith("backends")]), (1, []))
