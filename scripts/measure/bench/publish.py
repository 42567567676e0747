"""Writes the results of a run into the manual and the README."""

import re
from collections.abc import Mapping
from pathlib import Path

from .model import BenchError


def publish(docs: Path, tables: Mapping[str, str], chart: str | None, headline: str | None) -> None:
    """What was not measured stays as it is."""
    _replace_tables(docs / "performance.md", tables)
    if chart:
        (docs / "benchmark.svg").write_text(chart)
    if headline:
        _replace_tables(docs.parent / "README.md", {"headline": headline})


def _replace_tables(page: Path, tables: Mapping[str, str]) -> None:
    text = page.read_text()
    for section, table in tables.items():
        found = re.search(f"<!-- make bench: {section} -->\n\n(.*?)\n<!-- end -->", text, re.DOTALL)
        if found is None:
            raise BenchError(f"{page} has no marker for the table {section}")
        text = text[: found.start(1)] + table + text[found.end(1) :]
    page.write_text(text)
