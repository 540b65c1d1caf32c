"""Which programs of the last release scripts/checks/documented compiles, and when it fails: scripts/check scripts"""

import runpy
import shutil
import subprocess
import sys
import unittest
from pathlib import Path
from typing import Any

from machine import ROOT
from repository import Repository

SCRIPT = runpy.run_path(str(ROOT / "scripts/checks/documented"))

# A workspace with the two programs that the script lets cargo build.
MANIFESTS = {
    "Cargo.toml": '[workspace]\nresolver = "3"\nmembers = ["crates/*", "examples/recipes"]\n',
    "crates/bank/Cargo.toml": '[package]\nname = "bank"\nedition = "2024"\n[features]\nrefunds = []\n',
    "examples/recipes/Cargo.toml": '[package]\nname = "recipes"\nedition = "2024"\n[dependencies]\nbank.path = "../../crates/bank"\n',
}
LIBRARY = "pub fn open() {}\npub fn pay() {}\npub fn refund() -> std::io::Result<()> { Ok(()) }\n"
PROGRAMS = {
    "crates/bank/examples/metrics.rs": "fn main() {\n    bank::open();\n}\n",
    "examples/recipes/src/bin/job_queue.rs": "fn main() {}\n",
    "README.md": "# Bank\n\n```rust\n# use bank::pay;\npay();\n```\n\n```rust,no_run\nbank::refund()?;\n```\n",
    "crates/bank/README.md": '```rust\n#[cfg(feature = "refunds")]\nfn main() {}\n```\n',
}


class Check(unittest.TestCase):
    """Runs the script with the real compiler, on a small workspace."""

    def setUp(self) -> None:
        self.repository = Repository(self)
        for name, text in {**MANIFESTS, **PROGRAMS, "crates/bank/src/lib.rs": LIBRARY}.items():
            self.repository.write(name, text)
        shutil.copy(ROOT / "scripts/checks/documented", self.repository.write("scripts/checks/documented"))

        subprocess.run(["cargo", "generate-lockfile", "--quiet", "--offline"], cwd=self.repository.root, check=True)
        self.repository.commit()

    def check(self, *entries: str, commit: str = "") -> tuple[int, str]:
        """Takes the last commit for the release. Returns the exit status and the output."""
        root = self.repository.root
        commit = commit or subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=root, text=True).strip()
        self.repository.write(".ci/documented.txt", "\n".join(["# A comment", commit, "", *entries]))

        command = ["env", f"CARGO_TARGET_DIR={self.repository.outside}/target", sys.executable, "scripts/checks/documented"]
        script = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return script.returncode, script.stdout

    def test_a_broken_program_needs_an_upgrade_step_even_if_its_page_has_been_updated(self) -> None:
        self.repository.write("crates/bank/src/lib.rs", LIBRARY.replace("pay", "charge"))
        self.repository.write("README.md", PROGRAMS["README.md"].replace("pay", "charge"))

        status, output = self.check()
        self.assertEqual(status, 1)
        self.assertRegex(output, r"README.md:3 does not compile.*\nREADME.md.3.rs:4:\d+: error.*bank::pay")

        status, output = self.check("README.md:3 -- `pay` becomes `charge`")
        self.assertEqual(status, 0, output)
        self.assertIn("changed   README.md:3: `pay` becomes `charge`\n4 of 5 programs", output)

    def test_a_call_that_now_has_to_be_awaited_breaks_its_program(self) -> None:
        self.repository.write("crates/bank/src/lib.rs", LIBRARY.replace("fn open", "async fn open"))
        status, output = self.check()
        self.assertEqual(status, 1)
        self.assertIn("crates/bank/examples/metrics.rs does not compile", output)

    def test_a_listed_program_has_to_exist_and_to_fail(self) -> None:
        status, output = self.check("README.md:3 -- a step", "README.md:4 -- a step")
        self.assertEqual(status, 1)
        self.assertRegex(output, "README.md:3 is listed .*, but compiles unchanged")
        self.assertRegex(output, "README.md:4 is listed .*, but is none of the programs")

    def test_whatever_is_not_compiled_by_itself_is_printed(self) -> None:
        self.repository.write("docs/page.md", "```rust\nbank::\n    open();\n```\n```rust,ignore\nother();\n```\n```sh\nls\n```\n")
        self.repository.write("examples/sqlx/src/sea_orm_adapter.rs", "other();")
        self.repository.write("examples/sqlx/src/main.rs", "fn main() {\n    sqlx::migrate!().run(&pool).await?;\n}\n")
        self.repository.commit()

        status, output = self.check()
        self.assertEqual(status, 0, output)
        self.assertIn("excerpt   docs/page.md:1: compiled as part of crates/bank/examples/metrics.rs", output)
        self.assertIn("left out  docs/page.md:5: it is a fragment", output)
        self.assertIn("left out  examples/sqlx/src/sea_orm_adapter.rs: it needs sea-orm", output)
        self.assertIn("left out  the macros of sqlx in examples/sqlx/src/main.rs", output)
        self.assertIn("6 of 6 programs", output)

    def test_the_tests_of_the_tutorial_are_compiled(self) -> None:
        self.repository.write("examples/sqlx/src/bin/shop/main.rs", "mod tests;\nfn main() {}\n")
        self.repository.write("examples/sqlx/src/bin/shop/tests.rs", "#![cfg(test)]\n#[sqlx::test]\nasync fn test() { bank::gone(); }\n")
        self.repository.commit()
        self.assertRegex(self.check()[1], r"shop/main.rs does not compile.*\n.*shop/tests.rs:3:\d+: error.*`gone`")

    def test_a_missing_release_is_explained_before_anything_is_built(self) -> None:
        status, output = self.check(commit="0123abcd")
        self.assertEqual(status, 1)
        self.assertRegex(output, "cannot read the release 0123abcd.*git fetch --unshallow")
        self.assertFalse((self.repository.outside / "target").exists())


class List(unittest.TestCase):
    def test_it_needs_a_commit_and_a_step_for_each_program(self) -> None:
        for text in ["", "README.md:3 -- a step", "0123abcd\nREADME.md:3", "0123abcd\nREADME.md:3 -- "]:
            with self.subTest(text), self.assertRaises(SystemExit):
                SCRIPT["parse_list"](text)

    def test_the_checked_in_list_is_valid(self) -> None:
        SCRIPT["parse_list"]((ROOT / SCRIPT["LIST"]).read_text())

    def test_a_release_without_programs_fails(self) -> None:
        self.assertEqual(SCRIPT["verdict"]({}, {}), ["the release has no programs"])


class Libraries(unittest.TestCase):
    def setUp(self) -> None:
        self.repository = Repository(self)

    def artifact(self, package: str, file: str, content: str = "") -> Any:
        path = self.repository.write(file, content)
        return {"reason": "compiler-artifact", "package_id": package, "target": {"kind": ["lib"]}, "filenames": [str(path)]}

    def crates(self, dependencies: dict[str, dict[str, str]], messages: list[Any]) -> dict[str, str]:
        """Returns the file of each crate name. `dependencies` has the names and packages that each package uses, and `ours` is the member."""
        nodes = [{"id": package, "deps": [{"name": name, "pkg": used} for name, used in names.items()]}
                 for package, names in dependencies.items()]
        metadata = {"workspace_members": ["ours"], "packages": [], "resolve": {"nodes": nodes}}

        externs = [argument.split("=") for argument in SCRIPT["rustc_arguments"](metadata, messages) if argument.startswith("--extern")]
        return {name: Path(file).name for _, name, file in externs}

    def test_of_two_builds_of_a_crate_the_one_that_our_libraries_use_is_taken(self) -> None:
        builds = [self.artifact("serde", "libserde-aaaa.rmeta"), self.artifact("serde", "libserde-bbbb.rmeta")]
        for used in ["aaaa", "bbbb"]:
            messages = [*builds, self.artifact("ours", "libours-cccc.rmeta", f"serde -{used}")]
            self.assertEqual(self.crates({"ours": {"serde": "serde"}}, messages), {"serde": f"libserde-{used}.rmeta"})

    def test_a_name_means_the_version_that_the_workspace_uses(self) -> None:
        dependencies = {"ours": {"rand": "rand9"}, "other": {"rand": "rand8", "unbuilt": "unbuilt"}}
        messages = [self.artifact(package, f"{package}.rmeta") for package in ["rand8", "rand9"]]
        self.assertEqual(self.crates(dependencies, messages), {"rand": "rand9.rmeta"})
