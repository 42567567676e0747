"""The headline figures as an SVG bar chart, readable on a light and on a dark page."""

from collections.abc import Sequence
from statistics import median

from .model import Sample, System
from .report import quantity, values

# Title, case, metric and unit.
PANELS = [
    ("Host lost, with fast failover: write gap", "fast-failover", "gap_s", "s"),
    ("Disk hangs for a minute: write gap", "primary-hangs-data-disk", "gap_s", "s"),
    ("Switchover: write gap", "switchover-etcd3", "gap_s", "s"),
    ("PostgreSQL killed: write gap", "postmaster-killed", "gap_s", "s"),
    ("Host lost at ttl 20: write gap", "host-lost-etcd3", "gap_s", "s"),
    ("Memory of an agent", "resources-etcd3", "pss_mib", "MiB"),
]
BARS = [(System.TAMADA, "Tamada", "#1f8a70"), (System.PEER, "Patroni", "#8b949e")]
PANEL_WIDTH, PANEL_HEIGHT, LONGEST_BAR = 360, 88, 200


def svg(samples: Sequence[Sample]) -> str | None:
    """None unless both systems were measured for every panel."""
    shapes = []
    for number, (title, case, metric, unit) in enumerate(PANELS):
        measured = [values(samples, case, metric, system) for system, _, _ in BARS]
        if not all(measured):
            return None
        figures = [median(runs) for runs in measured]
        x, y = number % 2 * PANEL_WIDTH, number // 2 * PANEL_HEIGHT + 16
        shapes.append(f'<text x="{x}" y="{y}" font-weight="600">{title}</text>')
        for line, ((_, name, colour), figure) in enumerate(zip(BARS, figures, strict=True)):
            top, width = y + 10 + line * 24, max(2, round(LONGEST_BAR * figure / max(figures)))
            shapes += [
                f'<text x="{x}" y="{top + 14}">{name}</text>',
                f'<rect x="{x + 64}" y="{top}" width="{width}" height="18" rx="2" fill="{colour}"/>',
                f'<text x="{x + 70 + width}" y="{top + 14}">{quantity(figure, unit)}</text>',
            ]
    size = f'width="{2 * PANEL_WIDTH}" height="{(len(PANELS) + 1) // 2 * PANEL_HEIGHT}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="14" fill="#768390">'
    return "\n".join([opening, "<title>Tamada and Patroni; shorter is better</title>", *shapes, "</svg>\n"])
