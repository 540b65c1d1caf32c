"""What the clients have reported during a partition, and the guarantees that are checked on it."""

from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

WRITES = ("record", "event", "saga")
# The default lease of a consumer, in seconds.
LEASE = 5.0
# A service works again within this many seconds of the moment that it can reach a healthy primary.
MAX_RECOVERY = 10.0
# Redis replicates after the acknowledgement, so writes of this many seconds before the cut may be lost too.
REPLICATION_LAG = 1.0


class Report(NamedTuple):
    """A line of a client: crates/dev/partition-client/src/main.rs names the kinds."""

    client: str
    kind: str
    id: str
    at: float


class Check(NamedTuple):
    holds: bool
    text: str


@dataclass
class History:
    directory: Path
    clients: list[str]

    def reports(self, *kinds: str) -> list[Report]:
        found = []
        for client in self.clients:
            # The last line is empty, or is still being written.
            for line in (self.directory / f"{client}.out").read_text().split("\n")[:-1]:
                kind, name, millis = line.split()
                if kind in kinds:
                    found.append(Report(client, kind, name, int(millis) / 1000))
        return found

    def without(self, kind: str, sequel: str) -> list[Report]:
        """The first report of `kind` for each id that has no report of the kind `sequel`."""
        ids = {report.id for report in self.reports(sequel)}
        latest_first = sorted(self.reports(kind), key=lambda report: -report.at)
        return list({report.id: report for report in latest_first if report.id not in ids}.values())

    def recovery_time(self, client: str, since: float) -> float:
        """The seconds from `since` until `client` has had each kind of write acknowledged, and has handled a record."""
        kinds = (*WRITES, "handled")
        later = [report for report in self.reports(*kinds) if report.client == client and report.at >= since]
        return max(min((report.at for report in later if report.kind == kind), default=float("inf")) for kind in kinds) - since


def check_recovery(history: History, client: str, since: float) -> Check:
    """In a cluster, some writes succeed while others still fail, so the last error counts too."""
    errors = [report.at - since for report in history.reports("failed") if report.client == client]
    seconds = max([history.recovery_time(client, since), *errors])
    return Check(seconds <= MAX_RECOVERY, f"the service {client!r} worked again after {seconds:.1f} s (at most {MAX_RECOVERY:.0f} s)")


def check_losses(what: str, lost: list[Report], total: int, cut_at: float, window: float | None) -> Check:
    """Only what was acknowledged around the cut may be lost, and only by servers that have such a `window`."""
    text = f"{what}: {len(lost)} of {total}"
    if not lost:
        return Check(total > 0, text)

    first = min(report.at for report in lost) - cut_at
    last = max(report.at for report in lost) - cut_at
    holds = window is not None and first >= -REPLICATION_LAG and last <= window
    allowed = "none may be" if window is None else f"at most {window:.0f} s"
    return Check(holds, f"{text}, from {first:.1f} s to {last:.1f} s after the cut ({allowed})")


def check_lease(history: History, client: str, cut_at: float, healed_at: float, window: float | None) -> Check:
    """A consumer that is cut off begins no record once the last lease that the former primary has granted is over."""
    begun = [report.at for report in history.reports("handled") if report.client == client and report.at < healed_at]
    last = max(begun, default=cut_at) - cut_at
    limit = (window or 0) + LEASE
    # A consumer that had nothing to do would prove nothing.
    return Check(0 < last <= limit, f"the cut-off consumer began its last record {last:.1f} s after the cut (at most {limit:.0f} s)")
