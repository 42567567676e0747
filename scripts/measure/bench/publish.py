"""Writes the results of a run into the manual."""

import re
from collections.abc import Mapping
from pathlib import Path

from .model import BenchError


def publish(docs: Path, tables: Mapping[str, str], chart: str | None) -> None:
    """Replaces each table between its markers in performance.md. Sections that were not measured stay."""
    page = docs / "performance.md"
    text = page.read_text()
    for section, table in tables.items():
        found = re.search(f"<!-- make bench: {section} -->\n\n(.*?)\n<!-- end -->", text, re.DOTALL)
        if found is None:
            raise BenchError(f"{page} has no marker for the table {section}")
        text = text[: found.start(1)] + table + text[found.end(1) :]
    page.write_text(text)
    if chart:
        (docs / "benchmark.svg").write_text(chart)
