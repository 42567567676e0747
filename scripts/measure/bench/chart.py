"""Six rows of the result tables as an SVG bar chart, readable on a light and on a dark page."""

from collections.abc import Mapping
from typing import NamedTuple

from .report import Table


class Panel(NamedTuple):
    title: str
    section: str
    # The first row with this title is drawn.
    row: str


PANELS = [
    Panel("Host lost, with fast failover: write gap", "fast-failover", "the same, beside Patroni"),
    Panel("Disk hangs for a minute: write gap", "stalls", "**The primary's data disk hangs**: longest write gap"),
    Panel("Switchover: write gap", "dcs", "**etcd v3**: switchover"),
    Panel("PostgreSQL killed: write gap", "failover", "PostgreSQL killed"),
    Panel("Host lost at ttl 20: write gap", "dcs", "host lost"),
    Panel("Memory of an agent", "resources", "Memory of an idle agent and its guard, on etcd"),
]
BARS = [("Tamada", "#1f8a70"), ("Patroni", "#8b949e")]
PANEL_WIDTH, PANEL_HEIGHT, LONGEST_BAR = 360, 88, 200


def _labels(panel: Panel, tables: Mapping[str, Table]) -> list[str]:
    cells = next((row[1:3] for row in tables.get(panel.section, []) if row[0] == panel.row), ["", ""])
    return [cell.partition(" (")[0] for cell in cells]


def svg(tables: Mapping[str, Table]) -> str | None:
    """None unless the tables have every bar's figure."""
    panels = [(panel.title, _labels(panel, tables)) for panel in PANELS]
    if not all(all(labels) for _, labels in panels):
        return None
    shapes = []
    for number, (title, labels) in enumerate(panels):
        figures = [float(label.split()[0].replace(",", "")) for label in labels]
        x, y = number % 2 * PANEL_WIDTH, number // 2 * PANEL_HEIGHT + 16
        shapes.append(f'<text x="{x}" y="{y}" font-weight="600">{title}</text>')
        for line, ((name, colour), figure, label) in enumerate(zip(BARS, figures, labels, strict=True)):
            top, width = y + 10 + line * 24, max(2, round(LONGEST_BAR * figure / max(figures)))
            shapes += [
                f'<text x="{x}" y="{top + 14}">{name}</text>',
                f'<rect x="{x + 64}" y="{top}" width="{width}" height="18" rx="2" fill="{colour}"/>',
                f'<text x="{x + 70 + width}" y="{top + 14}">{label}</text>',
            ]
    size = f'width="{2 * PANEL_WIDTH}" height="{(len(panels) + 1) // 2 * PANEL_HEIGHT}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="14" fill="#768390">'
    return "\n".join([opening, "<title>Tamada and Patroni; shorter is better</title>", *shapes, "</svg>\n"])
