"""Runs several test programs at once, since most of them wait for servers.

Another program starts only while the CPUs have time left. Otherwise servers answer so late that tests run out of time.
"""

from concurrent.futures import ALL_COMPLETED, FIRST_COMPLETED, Future, ThreadPoolExecutor, wait

from plan import Job
from programs import CPU_TIMES, Outcome, cancel_on_error, cancelled
from servers import Servers

# Another program starts once this share of the CPUs has been idle for `SAMPLE_S`.
MIN_IDLE = 0.25
SAMPLE_S = 0.5


class Scheduler:
    def __init__(self, servers: Servers, max_programs: int) -> None:
        self.servers = servers
        self.max_programs = max_programs
        self.running: dict[Future[Outcome], Job] = {}
        self.outcomes: list[tuple[str, Outcome]] = []
        # The number of jobs as it is printed, with a plus sign while more may follow.
        self.total = ""

    def run(self, jobs: list[Job], background_jobs: list[Job], more_follow: bool = False) -> None:
        """The background jobs need no server and run one by one at a low priority, so no other job waits for them."""
        self.total = str(len(self.outcomes) + len(jobs) + len(background_jobs)) + ("+" if more_follow else "")
        with ThreadPoolExecutor(self.max_programs + 1) as pool, cancel_on_error():
            background = pool.submit(self.run_in_background, background_jobs)
            self.run_in_order(jobs, pool)
            background.result()

    def run_in_background(self, jobs: list[Job]) -> None:
        for job in jobs:
            outcome = job.run()
            if cancelled.is_set():
                return
            self.report(job.name, outcome)

    def run_in_order(self, jobs: list[Job], pool: ThreadPoolExecutor) -> None:
        for index, job in enumerate(jobs):
            self.wait_for_turn(job)

            unfinished = [*self.running.values(), *jobs[index:]]
            self.servers.stop_all_but({kind for other in unfinished for kind in other.servers})
            self.servers.start(sorted(job.servers))

            self.running[pool.submit(job.run)] = job
            if job.is_alone:
                self.collect(ALL_COMPLETED)
        self.collect(ALL_COMPLETED)

    def wait_for_turn(self, job: Job) -> None:
        while self.running:
            before = cpu_times()
            self.collect(FIRST_COMPLETED, SAMPLE_S)
            after = cpu_times()

            has_idle_time = after[0] - before[0] >= MIN_IDLE * (after[1] - before[1])
            if has_idle_time and len(self.running) < self.max_programs and not job.is_alone:
                return

    def collect(self, until: str, timeout: float | None = None) -> None:
        for future in wait(self.running, timeout, until).done:
            self.report(self.running.pop(future).name, future.result())

    def report(self, name: str, outcome: Outcome) -> None:
        self.outcomes.append((name, outcome))
        count = f"{len(self.outcomes):>3}/{self.total:<4}"
        if outcome.failed:
            print(outcome.output)
        verdict = f"{outcome.failed} FAILED" if outcome.failed else "ok"
        print(f"{count} {name:<56} {outcome.passed:>5} passed {outcome.seconds:>7.1f} s  {verdict}", flush=True)


def cpu_times() -> tuple[int, int]:
    """Returns the spare time and the whole time of all CPUs, or zeros if the system does not report them.

    The time of processes with a low priority counts as spare, since they yield to tests.
    """
    try:
        times = [int(ticks) for ticks in CPU_TIMES.read_text(encoding="ascii").split("\n", 1)[0].split()[1:9]]
    except (OSError, ValueError):
        return 0, 0

    _user, nice, _system, idle, iowait, *_ = times
    return nice + idle + iowait, sum(times)
