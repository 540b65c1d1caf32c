"""Which failures of the released tests fail `.ci/full released`: scripts/check scripts"""
from __future__ import annotations

import sys
import unittest

from machine import ROOT

sys.path.insert(0, str(ROOT / "scripts/test.d"))

from programs import Outcome
from released import LIST, parse_list, verdict

OUTPUT = """test health::passes ... ok
test health::fails ... FAILED
test [redis]     open::fails   ... FAILED
"""


def problems(entries: str, failed: int = 2, is_compiled: bool = True) -> list[str]:
    outcome = Outcome(seconds=1, output=OUTPUT, passed=1, failed=failed, ignored=0, durations={})
    return verdict(parse_list(f"abc\n{entries}"), [("saga/it [redis]", outcome)], is_compiled)


class Verdict(unittest.TestCase):
    BOTH = "saga/it health::fails -- corrected: a false alarm\nsaga/it [redis] open::fails -- text: quotes an error"

    def test_only_listed_failures_are_excused(self) -> None:
        self.assertEqual(problems(self.BOTH), [])
        self.assertEqual(problems(self.BOTH.splitlines()[0]), ["fails: saga/it [redis] open::fails"])

    def test_an_entry_for_a_test_that_passes_is_reported(self) -> None:
        entries = f"{self.BOTH}\nsaga/it health::passes -- text: quotes an error"
        self.assertEqual(problems(entries), ["is listed, but does not fail: saga/it health::passes"])

    def test_a_crash_a_compile_error_and_an_empty_run_fail(self) -> None:
        self.assertEqual(problems(self.BOTH, failed=3), ["fails: saga/it ended before it had run all tests"])
        self.assertIn("no longer compile", problems(self.BOTH, is_compiled=False)[0])
        self.assertEqual(verdict(parse_list("abc"), [], is_compiled=True), ["no test has run"])

    def test_an_entry_needs_one_of_the_three_reasons(self) -> None:
        for entry in ["saga/it health::fails", "saga/it health::fails -- flaky: sometimes", "saga/it health::fails -- text:"]:
            with self.subTest(entry), self.assertRaises(SystemExit):
                parse_list(f"abc\n{entry}")

    def test_the_checked_in_list_names_a_commit(self) -> None:
        self.assertRegex(parse_list(LIST.read_text()).commit, "^[0-9a-f]{8,40}$")
