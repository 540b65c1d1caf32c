"""Runs scripts/backends or scripts/test.d/main.py as on another system: simulate.py SCRIPT ARGUMENT...

The variable SIMULATED has the settings, which `machine.py` writes. Servers get other ports, so that no real server is contacted.
"""

import importlib
import json
import os
import platform
import runpy
import sys
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent
# A documentation address, which no machine has. Sockets are only bound to it.
MISSING_IP = "192.0.2.1"


def main() -> None:
    settings = json.loads(os.environ["SIMULATED"])
    sys.path[:0] = [str(SCRIPTS / "backends.d"), str(SCRIPTS / "test.d")]
    kinds = importlib.import_module("kinds")
    servers = importlib.import_module("servers")

    relocated = kinds.all_kinds(Path(os.environ["BACKENDS_HOME"]))
    for name, kind in relocated.items():
        ip = MISSING_IP if (settings["system"], name) == ("darwin", "scylla-cluster") else "127.0.0.1"
        address = (ip, settings["redis_port" if name == "redis" else "closed_port"])
        kind.nodes = kind.brokers = [node._replace(listens=[address]) for node in kind.nodes]

    # The standard library has been imported for the real system by now.
    vars(sys)["platform"] = settings["system"]
    vars(platform)["machine"] = lambda: settings["processor"]
    vars(os)["geteuid"] = lambda: settings["user"]
    vars(kinds)["all_kinds"] = lambda _: relocated
    vars(servers)["BACKENDS"] = [sys.executable, "-S", __file__, "scripts/backends"]

    sys.argv = sys.argv[1:]
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
