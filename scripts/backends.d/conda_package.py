"""Installs packages of conda-forge with the libraries that they need: conda_package.py PLATFORM DIRECTORY SPEC...

Runs in a process of its own, which has py-rattler on its path.
"""

import asyncio
import os
import sys
from pathlib import Path

import rattler  # type: ignore[import-not-found]  # only where it is installed for this


async def install(platform: str, folder: Path, specs: list[str]) -> None:
    packages = await rattler.solve(
        ["conda-forge"], specs, platforms=[platform, "noarch"], virtual_packages=rattler.VirtualPackage.detect())
    # The cache is inside the target directory, because the default one may be on another file system or not writable.
    await rattler.install(packages, target_prefix=folder, cache_dir=folder / "cache", show_progress=False)


if __name__ == "__main__":
    asyncio.run(install(sys.argv[1], Path(sys.argv[2]), sys.argv[3:]))
    # The threads of py-rattler continue after the call, and would crash during a regular shutdown of the interpreter.
    os._exit(0)
