"""Runs a suite of tests for ./dev, and ends with the slowest, the skipped and the failed ones.

Tests of one program share clusters, so they run as threads of one process. cargo-nextest would give each its own.
"""

import argparse
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from libtest import Program, Result, programs
from suites import FILE, Suites, Weight

SYSTEM = "system"
CPUS = len(os.sched_getaffinity(0))
# Whole-system tests wait about half of their time. More than eight clusters overload one disk.
SYSTEM_THREADS = 1 if os.environ.get("IRONPAGE_SOAK") else min(2 * CPUS, 8)
SLOWEST_SHOWN = 10
TIMES_FILE = Path("target/test-times.tsv")


@dataclass
class Run:
    suites: Suites
    tests: dict[Program, list[str]]
    libtest_arguments: list[str]
    # Each with the major version of Postgres that it ran on.
    results: list[tuple[str, Result]] = field(default_factory=list)

    def on_version(self, version: str, is_wanted: Callable[[str], bool]) -> None:
        major, pg_config = version.split("=", 1)

        def run(program: Program, threads: int, weight: Weight) -> None:
            tests = [test for test in self.tests[program] if is_wanted(test) and self.suites.weight(test) == weight]
            for result in program.run(tests, self.flags(threads), pg_config) if tests else ():
                self.results.append((major, result))
                line = f"{result.outcome:7} {result.seconds:6.1f} s  [{major}] {result.test}\n{result.detail}"
                print(line.rstrip() + "\n", end="", flush=True)

        # Two programs at a time, because the last test of a program often runs long.
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda program: run(program, CPUS, "light"), [it for it in self.tests if it.name != SYSTEM]))
        for program in self.tests:
            if program.name == SYSTEM:
                run(program, SYSTEM_THREADS, "light")
            run(program, max(SYSTEM_THREADS // 2, 1), "heavy")
            run(program, 1, "alone")

    def flags(self, threads: int) -> list[str]:
        parser = argparse.ArgumentParser(allow_abbrev=False)
        parser.add_argument("--nocapture", "--no-capture", action="store_true")
        parser.add_argument("--test-threads", type=int)
        given, _ = parser.parse_known_args(self.libtest_arguments)
        if given.nocapture:
            return ["--nocapture", f"--test-threads={given.test_threads or 1}"]
        return [f"--test-threads={given.test_threads or threads}"]

    def skipped(self) -> dict[str, str]:
        """The tests that have run on no version so far, with their reasons."""
        ran = {result.test for _, result in self.results if result.outcome != "skipped"}
        return {result.test: result.detail for _, result in self.results if result.test not in ran}

    def report(self, left_out: int, seconds: float) -> bool:
        ranked = sorted(self.results, key=lambda it: -it[1].seconds)
        lines = [f"{result.seconds:.1f}\t{major}\t{result.test}\n" for major, result in ranked]
        with TIMES_FILE.open("a") as file:
            file.writelines(lines)
        print(f"\nThe slowest tests, in seconds; {TIMES_FILE} has all:\n{''.join(lines[:SLOWEST_SHOWN])}")
        failed = [(major, result) for major, result in self.results if result.outcome == "FAILED"]
        for major, result in failed:
            panic = result.detail[max(result.detail.find("thread '"), 0) :]
            print(f"FAILED on Postgres {major}: {result.test}\n{panic[:1000]}\n")
        # The names once more, for those who see only the end of the output.
        for major, result in failed:
            print(f"failed: [{major}] {result.test}")
        skipped = self.skipped()
        for test, reason in skipped.items():
            print(f"SKIPPED: {test}: {reason}")
        forbids_skips = bool(skipped and os.environ.get("IRONPAGE_NO_SKIPS"))
        if forbids_skips:
            print("IRONPAGE_NO_SKIPS is set, so skipped tests fail the run")
        passed = sum(result.outcome == "ok" for _, result in self.results)
        is_ok = passed > 0 and not failed and not forbids_skips
        print(
            f"test result: {'ok' if is_ok else 'FAILED'}. {passed} passed; {len(failed)} failed; {len(skipped)} skipped; "
            f"{left_out} not in this run; finished in {seconds:.0f}s"
        )
        return is_ok


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--suite", choices=["check", "test", "all"], required=True)
    parser.add_argument("--built", type=Path, required=True, help="cargo's JSON messages")
    parser.add_argument("--postgres", action="append", required=True, metavar="MAJOR=PG_CONFIG", help="the main one comes first")
    options, arguments = parser.parse_known_args()

    begun, suites, built = time.monotonic(), Suites.read(), programs(options.built)
    every_test = [test for program in built for test in program.tests([])]
    if not arguments and (stale := suites.stale_entries(every_test)):
        sys.exit(f"these entries of {FILE} match no test: {', '.join(stale)}")

    def select(program: Program) -> list[str]:
        ignored = [] if {"--ignored", "--include-ignored"} & set(arguments) else program.tests(["--ignored"])
        return [test for test in program.tests(arguments) if test not in ignored and suites.includes(options.suite, test)]

    run = Run(suites, {program: select(program) for program in built}, arguments)
    selected = sum(map(len, run.tests.values()))
    if selected == 0 and os.environ.get("IRONPAGE_SOAK") and any(program.tests(arguments) for program in built):
        # `./dev test --all` runs some ignored tests in later steps.
        return print("only ignored tests match")
    if selected == 0:
        sys.exit(f"no test matches {' '.join(arguments)}; a filter is a part of a test's name, and --ignored selects ignored tests")
    main_version, *other_versions = options.postgres
    run.on_version(main_version, lambda _: True)
    repeated = () if arguments else {"check": (), "test": suites.versions, "all": ("",)}[options.suite]
    for version in other_versions:
        skipped = run.skipped()
        run.on_version(version, lambda test: test in skipped or test.startswith(repeated))
    sys.exit(not run.report(len(every_test) - selected, time.monotonic() - begun))


if __name__ == "__main__":
    main()
