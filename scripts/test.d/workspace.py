"""The packages of the workspace, and the arguments that make cargo build some of them exactly as it builds all."""

import json
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from programs import CARGO, ROOT

# Selecting this package enables the features of the whole workspace in all dependencies. Its manifest explains how.
HACK = "workspace-hack"


class Package(NamedTuple):
    directory: Path  # relative to the root
    has_library: bool
    features: dict[str, list[str]]
    dependencies: set[str]
    dev_dependencies: set[str]


def read_metadata() -> Any:
    command = [CARGO, "metadata", "--no-deps", "--format-version=1"]
    cargo = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if cargo.returncode:
        sys.exit(cargo.returncode)
    return json.loads(cargo.stdout)


def read_packages() -> dict[str, Package]:
    """Returns the packages that can have tests, by their names."""
    return {package["name"]: parse_package(package) for package in read_metadata()["packages"] if package["name"] != HACK}


def build_directory() -> Path:
    """Returns where build scripts run."""
    return Path(read_metadata()["build_directory"])


def parse_package(package: dict[str, Any]) -> Package:
    return Package(
        directory=Path(package["manifest_path"]).resolve().parent.relative_to(ROOT),
        has_library=any("lib" in target["kind"] for target in package["targets"]),
        features=package["features"],
        dependencies={dependency["name"] for dependency in package["dependencies"] if dependency["kind"] != "dev"},
        dev_dependencies={dependency["name"] for dependency in package["dependencies"] if dependency["kind"] == "dev"},
    )


class Workspace:
    """`unavailable` has a pattern for each group of features that cannot be compiled on this machine."""

    def __init__(self, packages: dict[str, Package], unavailable: list[str]) -> None:
        self.packages = packages
        self.unavailable = unavailable

    def select_all(self) -> list[str]:
        """Returns the arguments of cargo for all packages, with every feature that can be compiled here."""
        if self.unavailable:
            return ["--workspace", "--features", self.features_of(self.packages)]
        return ["--workspace", "--all-features"]

    def select(self, names: list[str]) -> list[str]:
        """Returns the arguments of cargo for these packages, with the same features as `select_all`, so that both share one build."""
        if set(names) == set(self.packages):
            return self.select_all()

        packages = [f"--package={name}" for name in [*names, HACK]]
        # Cargo accepts only the features of selected packages and their direct dependencies. Those of HACK are all the libraries.
        reachable = [name for name, package in self.packages.items() if package.has_library or name in names]
        return [*packages, *([] if self.unavailable else ["--all-features"]), "--features", self.features_of(reachable)]

    def features_of(self, names: Iterable[str]) -> str:
        features = [(name, feature) for name in names for feature in self.packages[name].features]
        return ",".join(f"{name}/{feature}" for name, feature in features if not self.is_unavailable(name, feature))

    def is_unavailable(self, name: str, feature: str) -> bool:
        """Whether the feature cannot be compiled, or enables one that cannot."""
        if any(re.search(pattern, feature) for pattern in self.unavailable):
            return True

        # What a feature enables is `feature`, `package/feature`, `package?/feature` or `dep:package`.
        enabled = self.packages[name].features.get(feature, []) if name in self.packages else []
        parts = [entry.replace("?", "").rpartition("/") for entry in enabled]
        return any(self.is_unavailable(other or name, other_feature) for other, _, other_feature in parts)
