"""Finds the packages whose tests a change may affect: scripts/test --changed"""

import os
import re
import subprocess
import sys
from pathlib import Path

from programs import ROOT
from workspace import Package

# These decide how every package is built, or which servers its tests get.
SHARED_FILES = re.compile(r"Cargo\.(toml|lock)$|\.cargo/|scripts/backends")
# No other package compiles these directories of a package.
PRIVATE_DIRECTORIES = ["tests", "examples"]
# A string in Rust code that leads to a parent directory, as in `include_str!("../../README.md")`.
PARENT_PATH = r'"/?\.\./[^"]+"'
# A string that names a page in `docs`, as in `manual::command("services.md", ..)`.
PAGE_NAME = r'"(docs/)?[a-z0-9_-]+\.md"'


def git(*arguments: str, root: Path, no_match: int | None = None) -> str:
    result = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=False)
    if result.returncode not in (0, no_match):
        reason = result.stderr.strip().partition("\n")[0] or "no common commit"
        sys.exit(f"scripts/test: git {' '.join(arguments)}: {reason}")
    return result.stdout


def changed_files(base: str, root: Path = ROOT) -> list[Path]:
    """Returns the files that have changed since HEAD diverged from `base`, including those that are not committed or not yet tracked."""
    ancestor = git("merge-base", base, "HEAD", root=root).strip()

    # A moved file affects the package that it has left, too.
    tracked = git("diff", "--name-only", "--no-renames", "--relative", "-z", ancestor, "--", root=root)
    untracked = git("ls-files", "--others", "--exclude-standard", "-z", root=root)
    return [Path(name) for name in (tracked + untracked).split("\0") if name]


def affected_packages(files: list[Path], packages: dict[str, Package], root: Path = ROOT) -> list[str]:
    """Returns the packages that contain or read one of the files, and the packages that depend on them."""
    if any(SHARED_FILES.match(file.as_posix()) for file in files):
        return sorted(packages)

    touched, rebuilt = set(), set()
    for file in [*files, *readers_of(files, packages, root)]:
        if name := owner_of(file, packages):
            touched.add(name)
            if not any(file.is_relative_to(packages[name].directory / directory) for directory in PRIVATE_DIRECTORIES):
                rebuilt.add(name)

    while dependents := {name for name, package in packages.items() if package.dependencies & rebuilt} - rebuilt:
        rebuilt |= dependents

    # A dev-dependency affects the tests of a package, but not the packages that depend on it.
    tested_with = {name for name, package in packages.items() if package.dev_dependencies & rebuilt}
    return sorted(touched | rebuilt | tested_with)


def owner_of(file: Path, packages: dict[str, Package]) -> str | None:
    """Returns the innermost package that contains the file."""
    owners = [name for name, package in packages.items() if file.is_relative_to(package.directory)]
    return max(owners, key=lambda name: len(packages[name].directory.parts), default=None)


def readers_of(files: list[Path], packages: dict[str, Package], root: Path) -> list[Path]:
    """Returns the Rust files that name one of the files. For example, some tests compare the documentation with the code."""
    matches = git("grep", "--untracked", "--null", "--only-matching", "--no-line-number", "--no-column", "--no-color", "-E",
                  f"{PARENT_PATH}|{PAGE_NAME}", "--", "*.rs", root=root, no_match=1)

    readers = []
    for line in matches.splitlines():
        name, _, literal = line.partition("\0")
        reader, path = Path(name), literal.strip('"')

        # A path with a leading slash is appended to `CARGO_MANIFEST_DIR`.
        owner = owner_of(reader, packages)
        start = packages[owner].directory if owner and path.startswith("/") else reader.parent
        named = Path("docs", Path(path).name) if re.fullmatch(PAGE_NAME, literal) else start / path.lstrip("/")
        if Path(os.path.normpath(named)) in files:
            readers.append(reader)
    return readers
