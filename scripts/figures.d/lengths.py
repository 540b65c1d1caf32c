"""Decides how long a cell runs, and how often, from the figures of a short probe."""

import math
from typing import Any, NamedTuple

from series import FULL_SCALE, Series, is_headline

PROBE = ["--duration", "1s", "--warmup", "1s", "--rounds", "1"]

# As multiples of `Effort.seconds`: the longest run at full scale, and the longest run that is repeated.
LONGEST_FULL_SCALE = 4
LONGEST_REPEATED = 1 / 3

# These servers run on a JVM, which needs time to compile their code.
SLOW_STARTERS = ("kafka", "scylla")


class Effort(NamedTuple):
    # The length of a run that is not at full scale.
    seconds: int = 30
    rounds: int = 3


def requests_per_s(figures: dict[str, Any]) -> float:
    """Unlike the rate of the calls, this includes the time in which their backlog was drained."""
    completed = figures["completed"]
    return float(figures["count"] * completed["per_s"] / completed["count"])


def length_flags(series: Series, backend: str, per_s: float, effort: Effort) -> list[str]:
    """Returns the flags of `patterns compare` for a cell that does `per_s` requests a second."""
    # On CQL, 10M requests take up to eight hours.
    must_be_full_scale = is_headline(series, backend) and backend != "scylla"
    may_be_full_scale = backend == "memory" or not series.preloads_requests
    is_full_scale = must_be_full_scale or (may_be_full_scale and FULL_SCALE / per_s < LONGEST_FULL_SCALE * effort.seconds)
    requests = FULL_SCALE if is_full_scale else per_s * effort.seconds

    if is_full_scale or series.requests_per_unit:
        length = ["--requests", str(math.ceil(requests / (series.requests_per_unit or 1)))]
    else:
        length = ["--duration", f"{effort.seconds}s"]

    warmup_s = math.ceil(effort.seconds / 3) if backend in SLOW_STARTERS else 1
    rounds = effort.rounds if requests / per_s < LONGEST_REPEATED * effort.seconds else 1
    return [*length, "--warmup", f"{warmup_s}s", "--rounds", str(rounds)]
