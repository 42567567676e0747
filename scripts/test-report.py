#!/usr/bin/env python3
"""The end of `make test`: where its time went, why each failed test failed, and what did not run.

Usage: test-report.py DIRECTORY FEATURE

FEATURE is empty unless only its tests have run.
It reads these files in DIRECTORY, and writes each test's times to times.tsv:

  phases.tsv      for each phase: the time at its end, the first line of /proc/stat at that time, and its name
  junit-*.xml     nextest's reports
  list.json       nextest's list of all tests
  not-tested.txt  what the scripts have left out, and why
  failed.txt      the failed steps besides the tests
"""
import json
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from xml.etree import ElementTree

import features

COSTLIEST_TESTS = 10
# `xtask cpu-time`, `TestCluster::note_setup` and `tamada_testing::skip` print these.
CPU = re.compile(r"the test used ([\d.]+) s of CPU time$", re.MULTILINE)
SETUP = re.compile(r"^the setup took ([\d.]+) s$", re.MULTILINE)
SKIPPED = re.compile(r"^skipped: (.*)$", re.MULTILINE)
PANIC = re.compile(r"^thread .* panicked at .*(?:\n(?!stack backtrace|note: run with).+){0,3}", re.MULTILINE)


@dataclass
class Test:
    binary: str
    name: str
    seconds: float
    output: str
    has_failed: bool

    @property
    def cpu_seconds(self) -> float:
        return max(map(float, CPU.findall(self.output)), default=0)

    @property
    def setup_seconds(self) -> float:
        return max(map(float, SETUP.findall(self.output)), default=0)

    @property
    def kind(self) -> str:
        if self.binary == features.CLUSTER_TESTS:
            return "clusters"
        if self.binary.startswith("tamada-sim") or "::every_order::" in self.name:
            return "the simulator and the exhaustive tests"
        if self.binary == "tamada-postgres::it":
            return "single PostgreSQL servers"
        if self.binary.startswith(("tamada-dcs", "tamada-etcd", "tamada-raft", "tamada-router")):
            return "DCS servers, the store and the router"
        return "text cases and other unit tests"


def read_tests(directory: Path) -> list[Test]:
    def read(test: ElementTree.Element) -> Test:
        output = "\n".join(test.findtext(stream, "") for stream in ("system-out", "system-err"))
        has_failed = test.find("failure") is not None or test.find("error") is not None
        return Test(test.attrib["classname"], test.attrib["name"], float(test.attrib["time"]), output, has_failed)

    reports = sorted(directory.glob("junit-*.xml"))
    return [read(test) for report in reports for test in ElementTree.parse(report).iter("testcase")]


def lines_of(file: Path) -> list[str]:
    return file.read_text().splitlines() if file.exists() else []


def minutes(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))


def print_phases(marks: Path) -> None:
    print(f"{'Phase':<48}{'time':>8}{'CPU busy':>10}")
    lines = [line.split("\t") for line in lines_of(marks)]
    phases = [(end[2], start, end) for start, end in pairwise(lines)] + [("all", lines[0], lines[-1])]
    for name, start, end in phases:
        ticks = [int(after) - int(before) for before, after in zip(start[1].split()[1:9], end[1].split()[1:9])]
        idle = ticks[3] + ticks[4]
        print(f"{name:<48}{minutes(int(end[0]) - int(start[0])):>8}{1 - idle / max(sum(ticks), 1):>10.0%}")


def print_groups(title: str, tests: list[Test], group_of: Callable[[Test], str]) -> None:
    groups: defaultdict[str, list[Test]] = defaultdict(list)
    for test in tests:
        groups[group_of(test)].append(test)
    print(f"\n{title:<48}{'CPU time':>8}{'time':>10}{'setup':>8}{'tests':>7}")
    rows = sorted(groups.items(), key=lambda row: -sum(test.cpu_seconds for test in row[1]))
    for name, group in [*rows, ("all; several run at once", tests)]:
        cpu, time = sum(test.cpu_seconds for test in group), sum(test.seconds for test in group)
        setup = sum(test.setup_seconds for test in group)
        print(f"{name:<48}{minutes(cpu):>8}{minutes(time):>10}{minutes(setup):>8}{len(group):>7}")


def print_times(tests: list[Test], file: Path) -> None:
    print_groups("Kind of test", tests, lambda test: test.kind)
    rows, clusters = features.modules(), [test for test in tests if test.kind == "clusters"]
    print_groups("Clusters by feature", clusters, lambda test: features.feature_of(test.name, rows) or "(in no row)")
    tests = sorted(tests, key=lambda test: -test.cpu_seconds)
    table = [f"{test.cpu_seconds:.2f}\t{test.seconds:.2f}\t{test.binary}\t{test.name}\n" for test in tests]
    file.write_text("".join(["cpu_seconds\tseconds\tbinary\ttest\n", *table]))
    print(f"\nThe most CPU time, with the test's agents and servers; {file} has every test:")
    for test in tests[:COSTLIEST_TESTS]:
        print(f"{minutes(test.cpu_seconds):>6}  {test.binary} {test.name}")


def print_failures(tests: list[Test]) -> None:
    for test in tests:
        if test.has_failed:
            panic = PANIC.search(test.output)
            print(f"\nFAILED {test.binary} {test.name}")
            print(panic.group()[:1500] if panic else "It did not panic; see its output above.")


def print_summary(tests: list[Test], directory: Path, feature: str) -> None:
    suites = json.loads((directory / "list.json").read_text())["rust-suites"].values()
    listed, rows = [test for suite in suites for test in suite["testcases"].items()], features.modules()
    wanted = [test for name, test in listed if not feature or features.feature_of(name, rows) == feature]
    left_out = Counter(test["filter-match"].get("reason") for test in wanted)
    passed = [test for test in tests if not test.has_failed]
    skips = Counter(found[1] for test in passed if (found := SKIPPED.search(test.output)))
    ran, failed = len(tests) - skips.total(), len(tests) - len(passed)
    print(f"\n{ran} tests ran: {ran - failed} passed, and {failed} failed.")
    if left_out["ignored"]:
        print(f"{left_out['ignored']} slow variations are left to make test-all and make chaos.")
    for reason, count in skips.most_common():
        print(f"{count} skipped: {reason}")
    reasons = lines_of(directory / "not-tested.txt")
    if left_out["string"]:
        causes = ["belong to make chaos"] * (not left_out["ignored"]) + ["need what is named below"] * bool(reasons)
        print(f"{left_out['string']} skipped: they {', or '.join(causes)}.")
    for line in reasons + lines_of(directory / "failed.txt"):
        print(line)


def main() -> None:
    directory, feature = Path(sys.argv[1]), sys.argv[2]
    tests = read_tests(directory)
    print_phases(directory / "phases.tsv")
    print_times(tests, directory / "times.tsv")
    print_failures(tests)
    print_summary(tests, directory, feature)


if __name__ == "__main__":
    main()
