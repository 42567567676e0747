"""Rows of the headline's table as an SVG bar chart, readable on a light and on a dark page."""

import re

from .report import Table

BARS = [("Tamada", "#1f8a70"), ("Patroni", "#8b949e"), ("Floor", "#4a7fb5")]
PANEL_WIDTH, PANEL_HEIGHT, LONGEST_BAR = 440, 112, 280


def svg(table: Table) -> str:
    """Each row is a panel, with a bar for each of its figures."""
    shapes = []
    for number, (title, *cells) in enumerate(table):
        bars = [(*bar, label) for bar, label in zip(BARS, cells, strict=False) if label]
        figures = [float(label.split()[0].replace(",", "")) for _, _, label in bars]
        x, y = number % 2 * PANEL_WIDTH, number // 2 * PANEL_HEIGHT + 16
        shapes.append(f'<text x="{x}" y="{y}" font-weight="600">{re.sub("[*`]", "", title)}</text>')
        for line, ((name, colour, label), figure) in enumerate(zip(bars, figures, strict=True)):
            top, width = y + 10 + line * 24, max(2, round(LONGEST_BAR * figure / max(figures)))
            shapes += [
                f'<text x="{x}" y="{top + 14}">{name}</text>',
                f'<rect x="{x + 64}" y="{top}" width="{width}" height="18" rx="2" fill="{colour}"/>',
                f'<text x="{x + 70 + width}" y="{top + 14}">{label}</text>',
            ]
    size = f'width="{2 * PANEL_WIDTH}" height="{(len(table) + 1) // 2 * PANEL_HEIGHT}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#768390">'
    return "\n".join([opening, "<title>Tamada, Patroni and the floor; shorter is better</title>", *shapes, "</svg>\n"])
