#!/usr/bin/env python3
"""Checks the output that a page shows against what its commands have printed.

    shown-output.py PAGE [HEADING…] <PRINTED

Shown output is a `text` block right after an `sh` block, in the whole page or under the given headings. Each of its lines
must have been printed, apart from numbers and layout: times, positions, sizes and the leader differ from run to run.
Ports and Tamada's version must be equal. A line `…` stands for lines that the page leaves out.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

FIXED = r"(?<![\d.])0\.\d\.\d(?![.\d])|(?<=[:= ])(2222|543[23]|6432|8008)\b"
VARYING = [
    (r"\x1b\[[0-9;?]*[A-Za-z]", ""),  # colours
    (r"\b[0-9A-F]+/[0-9A-F]+\b|\b[0-9A-F]{24}\b|\b[0-9a-f]{12,}\b", "0"),  # positions, segments, IDs
    (r"\d+([.,]\d+)*( ?(ms|s|min|h|days?|bytes|[kKMGT]?i?B)\b)?", "0"),
    (r"([-=*])\1+", r"\1"),  # borders, which are as wide as the values
    (r"\s+", " "),
    (r"0( 0)+", "0"),  # "1 min 5 s"
]


def comparable(text: str) -> str:
    text = re.sub(FIXED, lambda fixed: fixed[0].translate(str.maketrans("0123456789", "ghijklmnop")), text)
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text)
    return text.strip()


def shown_lines(page: str) -> Iterator[tuple[int, str, str]]:
    """The number, heading and text of each line of shown output."""
    heading, block, follows_commands = "", None, False
    for number, line in enumerate(map(str.strip, page.splitlines()), 1):
        if block is None and line.startswith("```"):
            block = "output" if line == "```text" and follows_commands else line
        elif line == "```":
            block, follows_commands = None, block == "```sh"
        elif block == "output" and line not in ("", "…"):
            yield number, heading, line
        elif block is None and line:
            follows_commands = False
            if line.startswith("#"):
                heading = line.lstrip("# ")


def main(path: str, *headings: str) -> str | None:
    output = sys.stdin.read()
    joined, lines = comparable(output), set(map(comparable, output.splitlines()))

    def was_printed(text: str) -> bool:
        """A sentence can wrap elsewhere. A bare number would be found in any line, so it must be one by itself."""
        return comparable(text) in (joined if re.search("[A-Za-z]", text) else lines)

    shown = [line for line in shown_lines(Path(path).read_text()) if not headings or line[1] in headings]
    if without_output := set(headings) - {heading for _, heading, _ in shown}:
        return f"{path} shows no output under {', '.join(sorted(without_output))}."
    if not shown:
        return f"{path} shows no output."
    missing = [f"{path}:{number}: not printed: {text}" for number, _, text in shown if not was_printed(text)]
    return "\n".join(missing) or None


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
