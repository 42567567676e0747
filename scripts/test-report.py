#!/usr/bin/env python3
"""The end of `make test`: where its time went, and why each failed test failed.

Usage: test-report.py MARKS JUNIT

Each line of MARKS has a time, the first line of /proc/stat at that time, and the name of the phase that ended then,
separated by tabs. JUNIT is nextest's report, which is missing if the tests ran without nextest.
"""
import re
import sys
from collections import defaultdict
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from xml.etree import ElementTree

# Modules that take less are summed up in one row.
SHORTEST_ROW_SECONDS = 20
# `TestCluster::note_setup` prints this.
SETUP = re.compile(r"^the setup took ([\d.]+) s$", re.MULTILINE)
PANIC = re.compile(r"^thread .* panicked at .*(?:\n(?!stack backtrace|note: run with).+){0,3}", re.MULTILINE)


@dataclass
class Row:
    tests: int = 0
    seconds: float = 0
    setup_seconds: float = 0

    def add(self, other: "Row") -> None:
        self.tests += other.tests
        self.seconds += other.seconds
        self.setup_seconds += other.setup_seconds


def minutes(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))


def print_phases(marks: Path) -> None:
    print(f"{'Phase':<56}{'time':>8}{'CPU busy':>10}")
    lines = [line.split("\t") for line in marks.read_text().splitlines()]
    phases = [(end[2], start, end) for start, end in pairwise(lines)] + [("all", lines[0], lines[-1])]
    for name, start, end in phases:
        ticks = [int(after) - int(before) for before, after in zip(start[1].split()[1:9], end[1].split()[1:9])]
        idle = ticks[3] + ticks[4]
        print(f"{name:<56}{minutes(int(end[0]) - int(start[0])):>8}{1 - idle / max(sum(ticks), 1):>10.0%}")


def output(test: ElementTree.Element) -> str:
    return "\n".join(test.findtext(stream, "") for stream in ("system-out", "system-err"))


def print_modules(tests: list[ElementTree.Element]) -> None:
    modules: defaultdict[str, Row] = defaultdict(Row)
    for test in tests:
        module = "::".join(test.attrib["name"].split("::")[:-1][:2])
        setup = max(map(float, SETUP.findall(output(test))), default=0)
        modules[f"{test.attrib['classname']} {module}"].add(Row(1, float(test.attrib["time"]), setup))
    print(f"\n{'Module; several tests run at once':<56}{'time':>8}{'setup':>10}{'tests':>7}")
    rows = sorted(modules.items(), key=lambda item: -item[1].seconds)
    others, total = Row(), Row()
    for _, row in rows:
        total.add(row)
        if row.seconds < SHORTEST_ROW_SECONDS:
            others.add(row)
    long = [(name, row) for name, row in rows if row.seconds >= SHORTEST_ROW_SECONDS]
    for name, row in [*long, ("others", others), ("all", total)]:
        print(f"{name:<56}{minutes(row.seconds):>8}{minutes(row.setup_seconds):>10}{row.tests:>7}")


def print_failures(tests: list[ElementTree.Element]) -> None:
    for test in tests:
        if test.find("failure") is not None or test.find("error") is not None:
            print(f"\nFAILED {test.attrib['classname']} {test.attrib['name']}")
            panic = PANIC.search(output(test))
            print(panic.group()[:1500] if panic else "It did not panic; see its output above.")


def main() -> None:
    marks, junit = map(Path, sys.argv[1:])
    print_phases(marks)
    if junit.exists():
        tests = list(ElementTree.parse(junit).iter("testcase"))
        print_modules(tests)
        print_failures(tests)


if __name__ == "__main__":
    main()
