"""The command line of scripts/test."""

import argparse

import plan
from programs import PROGRAMS

DESCRIPTION = """\
Runs the tests against real servers: those that need none, and those on one Redis, Kafka, CQL server and PostgreSQL.

Downloads what is missing, or installs it by the package manager if it runs as root. What cannot be had is skipped, and named before the
build and in the last lines. With CI=true nothing is skipped. A server runs only while its tests do. One that runs already, also from a
Compose file, is used, and left running. A second run waits for the first.

On Linux, the servers run natively even if Docker is installed. Other systems start them with Docker Compose.
"""

EPILOG = """\
examples:
  scripts/test --only saga --backend none            the tests of saga that need no server
  scripts/test --only saga --backend redis,postgres  its tests on these two servers
  scripts/test --only cqrs --name reactor            the tests of cqrs with this word in their name
  scripts/test --changed main                        everything that your branch may have broken

variables, which also apply to cargo test:
  KIND_TEST_URL                    use this server although it is not marked as one for tests, and create keys, topics, keyspaces or
                                   schemas on it; none skips the kind. KIND is REDIS, VALKEY, REDIS_CLUSTER, KAFKA, KAFKA_CLUSTER,
                                   SCYLLA, SCYLLA_CLUSTER or POSTGRES. For CQL, list all nodes with their ports, and no keyspace
  REQUIRE_SERVERS=kafka,postgres   fail instead of skipping if such a server is missing
  REQUIRE_BACKENDS=kafka,postgres  also fail if a feature, a second server or a program is missing
  REDIS_SERVER_BIN, VALKEY_SERVER_BIN, CHROMIUM_BIN
                                   use the program at this path
  SCHEDULES=1000000, LUA_STEPS=100000, SAGA_UNFINISHED=100000, MUTATIONS=1000000, HISTORIES=1000
                                   the full run of a randomized test
  HISTORY_SEED, CHURN_SEEDS        repeat the seed that a failed history or churn test has printed
  LIMITER_CQL_FULL=1               the full run of the rate limiter's conformance cases on CQL

In a count of finished test programs such as 12/150+, the plus sign means that the unit tests are still compiling. A program that hangs is
killed after 20 minutes, and you have to stop any processes that it has started.

Any other arguments go to cargo test, as in scripts/test -p saga --test it -- --nocapture. In that case, all servers are started and left
running, and cargo also runs the slow tests that otherwise need --all.

The exit status is 0 if no test has failed. A partial run that matches no test fails too, except with --changed.
"""

BACKENDS = [*plan.FAMILIES, *plan.LOCAL_LABELS]


def comma_separated(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",") if name.strip()]
    if not names:
        raise argparse.ArgumentTypeError("expected at least one name")
    return names


def backend_names(text: str) -> list[str]:
    names = comma_separated(text)
    for name in names:
        if name not in BACKENDS:
            raise argparse.ArgumentTypeError(f"unknown backend {name!r}: choose from {', '.join(sorted(BACKENDS))}")
    return names


def parse() -> argparse.Namespace:
    """Besides the flags, the result has `is_partial`, `is_for_cargo` and `cargo_arguments`."""
    parser = argparse.ArgumentParser(prog="scripts/test", description=DESCRIPTION, epilog=EPILOG, allow_abbrev=False,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    tier = parser.add_mutually_exclusive_group()
    tier.add_argument("--all", action="store_true",
                      help="add Valkey, clusters, series of kills, and pages in Chromium; takes about 6 GB of memory")
    tier.add_argument("--rest", action="store_true", help="run only what --all adds")
    parser.add_argument("--no-twins", action="store_true",
                        help="leave out the repetition of tests on Valkey, on clusters of Kafka and CQL, and under other isolation levels")
    parser.add_argument("--compose", action="store_true",
                        help="on Linux, start Kafka, PostgreSQL and ScyllaDB (in place of Cassandra) with Docker Compose, and Redis too if "
                             "it cannot run natively")
    parser.add_argument("--down", action="store_true", help="stop all servers of scripts/backends at the end")
    parser.add_argument("--programs", type=int, default=PROGRAMS, metavar="N", help="test programs that run at once (%(default)s)")
    parser.add_argument("-p", "--package", action="append", default=[], help=argparse.SUPPRESS)

    part = parser.add_argument_group("selecting tests", "A partial run shares its build with a complete one, and starts only the servers "
                                                        "that the selected tests need.")
    packages = part.add_mutually_exclusive_group()
    packages.add_argument("--only", type=comma_separated, action="extend", default=[], metavar="PACKAGE,..",
                          help="test these packages; the package of a command ends in -bin, as in saga-bin")
    packages.add_argument("--changed", nargs="?", const="HEAD", metavar="BASE",
                          help="test the packages that have changed since BASE and their dependents, and check the invariants of "
                               "ARCHITECTURE.md with the tidy tests; without BASE, only uncommitted changes count")
    part.add_argument("--backend", type=backend_names, action="extend", default=[], metavar="KIND,..",
                      help=f"run only the tests with one of these labels: {', '.join(sorted(BACKENDS))}; {plan.NO_SERVER} stands for all "
                           "tests that need no server, and scylla includes Cassandra")
    part.add_argument("--name", default="", metavar="TEXT", help="run only the tests whose name contains TEXT, and no doctests")

    options, cargo_arguments = parser.parse_known_args()
    options.cargo_arguments = cargo_arguments
    options.is_partial = bool(options.only or options.changed is not None or options.backend or options.name)
    options.is_for_cargo = bool(options.package or cargo_arguments)
    if options.is_partial and options.is_for_cargo:
        culprit = "-p" if options.package else cargo_arguments[0]
        parser.error(f"unexpected argument {culprit!r}: a partial run passes no arguments to cargo; select packages with --only, "
                     "separated by commas, and tests with --name")
    return options
