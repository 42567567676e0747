"""The headline figures as an SVG bar chart, readable on a light and on a dark page."""

from .headline import ROWS
from .report import Table

BARS = [("Tamada", "#1f8a70"), ("Patroni", "#8b949e")]
PANEL_WIDTH, PANEL_HEIGHT, LONGEST_BAR = 360, 88, 200


def svg(headline: Table) -> str | None:
    """Draws the README's table, so that the two agree after a partial run. None unless it has every bar's figure."""
    panels = [(row.panel, cells[1:]) for row, cells in zip(ROWS, headline, strict=True) if row.panel]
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
