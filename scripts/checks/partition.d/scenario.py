"""Cuts a primary off from its replicas while services write to it, and checks what was lost and how soon they work again.

Each server and each of three services has a network namespace. One service is cut off with the primary, one stays with the majority, and
one reaches both sides. Each appends and consumes records, executes commands, and runs sagas.

PostgreSQL with a synchronous standby must lose no acknowledged record, event or saga. Sentinel and a cluster may lose only writes from
the seconds around the cut. Services have to work again within 10 s. Kafka and CQL are not tested.

Needs Linux, root, iproute2, and the programs of `scripts/backends fetch redis postgres`. The namespaces have no link to the machine, and
all processes end with the script. A deployment takes about a minute. The exit status is 1 if a guarantee did not hold.
"""

import argparse
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from deployments import Cluster, Deployment, Postgres, Sentinel
from history import MAX_RECOVERY, WRITES, Check, History, check_lease, check_losses, check_recovery
from network import Failure, Network, holds_within, run, wait_until

ROOT = Path(__file__).resolve().parents[3]
PROGRAMS = Path(os.environ.get("BACKENDS_HOME") or ROOT / ".backends").resolve() / "bin"
DEPLOYMENTS: dict[str, Callable[[Network, Path, random.Random], Deployment]] = {"sentinel": Sentinel, "cluster": Cluster, "postgres": Postgres}
ISOLATED = ["unshare", "--net", "--ipc", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child"]

# The services, by the sides that they reach.
MINORITY, MAJORITY, BOTH = "minority", "majority", "both"


def main() -> int:
    arguments = parse_arguments()
    if arguments.inside:
        return run_inside(arguments.deployments[0], arguments.seed, arguments.client, arguments.inside)

    check_prerequisites(arguments.deployments)
    client = arguments.client or build_client()
    statuses = [run_isolated(name, arguments.seed, client.resolve()) for name in arguments.deployments]
    return 1 if any(statuses) else 0


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/checks/partition", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("deployments", nargs="*", metavar="DEPLOYMENT", help=f"{', '.join(DEPLOYMENTS)}; all by default")
    parser.add_argument("--seed", type=int, default=1, help="chooses the times, the order of the hosts in the URL, and the shard")
    parser.add_argument("--client", type=Path, help="a built partition-client; by default, cargo builds it")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)

    arguments = parser.parse_args()
    arguments.deployments = arguments.deployments or list(DEPLOYMENTS)
    if unknown := set(arguments.deployments) - set(DEPLOYMENTS):
        parser.error(f"unknown deployment: {', '.join(sorted(unknown))}")
    # Anywhere else, the script would change the network and the mounts of the machine.
    if arguments.inside and os.getpid() != 1:
        parser.error("--inside is for the script itself")
    return arguments


def check_prerequisites(names: list[str]) -> None:
    if sys.platform != "linux" or os.geteuid() != 0:
        sys.exit("network namespaces need Linux and root")
    for tool in ("ip", "unshare", "setpriv"):
        if not shutil.which(tool):
            sys.exit(f"{tool} is missing: install iproute2 and util-linux")

    for name in names:
        kind, program = ("postgres", "postgres") if name == "postgres" else ("redis", "redis-server")
        if not (PROGRAMS / program).exists():
            sys.exit(f"{program} is missing: scripts/backends fetch {kind}")


def build_client() -> Path:
    command = ["cargo", "build", "-p", "partition-client", "--features", "postgres", "--message-format", "json-render-diagnostics"]
    built = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if built.returncode != 0:
        sys.exit("partition-client cannot be built")

    messages = map(json.loads, built.stdout.splitlines())
    return next(Path(message["executable"]) for message in messages if message.get("executable"))


def run_isolated(name: str, seed: int, client: Path) -> int:
    print(f"{name}, seed {seed}", flush=True)
    directory = Path(tempfile.mkdtemp(prefix=f"partition-{name}-"))
    directory.chmod(0o755)

    command = [*ISOLATED, sys.executable, "-B", __file__, name, f"--seed={seed}", f"--client={client}", f"--inside={directory}"]
    status = subprocess.run(command, check=False).returncode
    if status == 0:
        shutil.rmtree(directory)
    else:
        print(f"  the logs are in {directory}", flush=True)
    return status


def run_inside(name: str, seed: int, client: Path, directory: Path) -> int:
    try:
        chance = random.Random(seed)
        network = Network(directory)
        checks = partition(network, DEPLOYMENTS[name](network, PROGRAMS, chance), client, chance)
    except Failure as failure:
        checks = [Check(False, str(failure))]

    for check in checks:
        print(f"  {'held  ' if check.holds else 'BROKEN'}  {check.text}")
    return 0 if all(check.holds for check in checks) else 1


def partition(network: Network, deployment: Deployment, client: Path, chance: random.Random) -> list[Check]:
    majority = [host for host in network.addresses if host not in deployment.minority]
    history = History(network.directory, [])
    services = [start_service(network, history, client, deployment.url, name) for name in (MINORITY, MAJORITY, BOTH)]
    time.sleep(chance.uniform(6, 9))

    network.cut([*deployment.minority, MINORITY], [*majority, MAJORITY])
    cut_at = time.time()
    time.sleep(chance.uniform(0, 3))
    deployment.fail_over()
    promoted_at = time.time()

    time.sleep(MAX_RECOVERY + chance.uniform(3, 10))
    deployment.fence()
    healed_at = time.time()
    network.heal()

    time.sleep(2 * MAX_RECOVERY)
    for service in services:
        os.write(service, b"drain\n")

    reachable_at = {MAJORITY: promoted_at, BOTH: promoted_at if deployment.names_its_primary else healed_at, MINORITY: healed_at}
    return [
        *(check_recovery(history, name, since) for name, since in reachable_at.items()),
        check_lease(history, MINORITY, cut_at, healed_at, deployment.loss_window),
        *audit(history, client, deployment, cut_at),
    ]


def start_service(network: Network, history: History, client: Path, url: str, name: str) -> int:
    """Returns the descriptor of its input, once it works."""
    network.add_host(name)
    process = network.start(name, name, client, url, name)
    history.clients.append(name)
    wait_until(f"the service {name} works", lambda: history.recovery_time(name, 0) < float("inf"))

    assert process.stdin is not None
    return os.dup(process.stdin.fileno())


def audit(history: History, client: Path, deployment: Deployment, cut_at: float) -> list[Check]:
    """Waits until the services have nothing left to do, and compares what was acknowledged with what is stored."""
    holds_within(60, lambda: time.time() - max(report.at for report in history.reports(*WRITES, "handled", "settled")) > 8)

    written = history.reports("event", "saga")
    missing = set(run(client, deployment.url, text="".join(f"{report.kind} {report.id}\n" for report in written)).splitlines())
    lost = [report for report in written if f"{report.kind} {report.id}" in missing]

    losses = [
        ("acknowledged records that were never handled", "record", history.without("record", "handled")),
        ("acknowledged events that are lost", "event", [report for report in lost if report.kind == "event"]),
        ("completed sagas that are lost", "saga", [report for report in lost if report.kind == "saga"]),
        ("sagas that stay half done", "reserved", history.without("reserved", "settled")),
    ]
    return [check_losses(what, found, len(history.reports(kind)), cut_at, deployment.loss_window) for what, kind, found in losses]


if __name__ == "__main__":
    sys.exit(main())
