"""Writes the results of a run into the manual and the README."""

import re
from collections.abc import Mapping
from pathlib import Path

from . import chart, driver_report
from .model import BenchError
from .report import Table, is_incomplete, lines


def publish(docs: Path, tables: Mapping[str, Table], headline: Table) -> None:
    """What was not measured stays as it is. Nothing is written if a figure lacks one of its runs."""
    if titles := [row[0] for table in tables.values() for row in table if any(map(is_incomplete, row))]:
        raise BenchError(f"nothing was published, because these rows lack runs: {'; '.join(titles)}")
    first_rows = driver_report.headline(_replace_tables(docs / "performance.md", tables)[driver_report.SECTION])
    readme = _replace_tables(docs.parent / "README.md", {"headline": first_rows + headline})["headline"]
    if svg := chart.svg(readme[len(first_rows) :]):
        (docs / "benchmark.svg").write_text(svg)


def _replace_tables(page: Path, tables: Mapping[str, Table]) -> dict[str, Table]:
    """Returns the tables as the page now has them."""
    text, merged = page.read_text(), {}
    for section, table in tables.items():
        # The page keeps the header of its table.
        found = re.search(rf"<!-- make bench: {section} -->\n\n[^\n]+\n([-|]+)\n(.*?)\n<!-- end -->", text, re.DOTALL)
        if found is None:
            raise BenchError(f"{page} has no marker and header for the table {section}")
        merged[section] = _merged([cells[: found[1].count("|") - 1] for cells in table], found[2])
        text = text[: found.start(2)] + lines(merged[section]) + text[found.end(2) :]
    page.write_text(text)
    return merged


def _merged(table: Table, published: str) -> Table:
    """Fills the empty cells from the published rows. Titles repeat, so each is looked for after the previous one."""
    merged, at = list(table), -1
    for line in published.splitlines():
        cells = [cell.strip() for cell in line.split("|")[1:-1]]
        if places := [index for index, row in enumerate(merged) if row[0] == cells[0]]:
            at = next((index for index in places if index > at), places[0])
            merged[at] = [new or old for new, old in zip(merged[at], cells, strict=True)]
    return merged
