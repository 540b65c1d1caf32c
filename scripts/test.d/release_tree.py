"""Turns the source of a release into a workspace whose tests use today's libraries.

Each library of the release becomes a package that has only its tests. That package keeps the dependencies and features of the release, and
depends on today's library in the way that a user's program does.
"""
from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from programs import CARGO, ROOT

# The tests need these as they were in the release. They are internal, so their own tests are no promise.
SUPPORT = ["launcher", "testkit"]
PREFIX = "released-"


def create(commit: str, directory: Path) -> None:
    """Replaces `directory` by the workspace for this commit."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)

    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        sys.exit(f"cannot read the release {commit}: in a shallow clone, run `git fetch --unshallow`")
    # With the current time on all files, cargo cannot mistake an earlier build for a build of these.
    subprocess.run(["tar", "-x", "-m", "-C", str(directory)], input=archive.stdout, check=True)

    metadata = subprocess.run([CARGO, "metadata", "--no-deps", "--format-version=1"], cwd=directory, stdout=subprocess.PIPE, check=True)
    members = []
    for package in json.loads(metadata.stdout)["packages"]:
        manifest = Path(package["manifest_path"])
        member = manifest.parent.relative_to(directory)
        is_public = member.parts[0] == "crates" and package["publish"] != []
        if is_public or package["name"] in SUPPORT:
            manifest.write_text(manifest_of(package, directory))
            members.append(str(member))

    workspace = {"workspace": {"resolver": "3", "members": members}, "profile": {"dev": {"debug": False}}}
    (directory / "Cargo.toml").write_text(document(workspace))
    # Today's libraries may need newer versions than the release had locked.
    shutil.copy(ROOT / "Cargo.lock", directory)


def manifest_of(package: dict[str, Any], directory: Path) -> str:
    name = package["name"]
    is_support = name in SUPPORT
    head = {"name": name if is_support else PREFIX + name, "version": package["version"], "edition": package["edition"],
            "rust-version": package["rust_version"], "build": False, "autolib": is_support, "autotests": False, "autoexamples": False}
    # Deprecations are no break.
    manifest: dict[str, Any] = {"package": head, "features": package["features"], "lints": {"rust": {"warnings": "allow"}}}

    for dependency in package["dependencies"]:
        if dependency["kind"] is None or (dependency["kind"] == "dev" and not is_support):
            tables = manifest.setdefault("target", {}).setdefault(dependency["target"], {}) if dependency["target"] else manifest
            table = tables.setdefault("dev-dependencies" if dependency["kind"] else "dependencies", {})
            table[dependency["rename"] or dependency["name"]] = requirement(dependency, directory)

    if not is_support:
        manifest.setdefault("dependencies", {})[name] = {"path": today(Path(package["manifest_path"]).parent, directory)}
        manifest["features"] = {feature: [*enabled, f"{name}/{feature}"] for feature, enabled in package["features"].items()}
        manifest["test"] = tests_of(package)
        if not manifest["test"]:
            # Cargo insists on a target.
            manifest["test"] = [{"name": "none", "path": "none.rs", "test": False}]
    return document(manifest)


def requirement(dependency: dict[str, Any], directory: Path) -> dict[str, Any]:
    result = {"package": dependency["name"], "features": dependency["features"], "optional": dependency["optional"],
              "default-features": dependency["uses_default_features"]}
    if "path" not in dependency:
        return {**result, "version": dependency["req"]}
    if dependency["name"] in SUPPORT:
        return {**result, "path": dependency["path"]}
    return {**result, "path": today(Path(dependency["path"]), directory)}


def tests_of(package: dict[str, Any]) -> list[dict[str, Any]]:
    # The metadata does not say which tests bring their own harness.
    sections = Path(package["manifest_path"]).read_text().split("\n[")
    tests = []
    for target in package["targets"]:
        if target["kind"] == ["test"]:
            has_own_harness = any(f'name = "{target["name"]}"' in section and "harness = false" in section for section in sections)
            tests.append({"name": target["name"], "path": target["src_path"], "harness": not has_own_harness,
                          "required-features": target.get("required-features", [])})
    return tests


def today(path: Path, directory: Path) -> str:
    """Returns the place in the checkout that corresponds to a path in the release."""
    return str(ROOT / path.relative_to(directory))


def document(tables: dict[str, Any]) -> str:
    return "".join(f"{key} = {toml(value)}\n" for key, value in tables.items())


def toml(value: object) -> str:
    """Writes an inline value. Strings and booleans look the same in TOML and JSON."""
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{toml(key)} = {toml(item)}" for key, item in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml, value)) + "]"
    return json.dumps(value, ensure_ascii=False)
