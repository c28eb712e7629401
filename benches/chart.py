#!/usr/bin/env python3
"""Draws the chart of the README from the first table of each page "Benchmarks"."""

from pathlib import Path

ROOT = Path(__file__).parent.parent
GUIDE = ROOT / "docs" / "src"
WIDTH = 760
BAR_LEFT = 240
BAR_MAX = 335
STYLE = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #fff }
.heading { font-weight: 600; font-size: 14px }
.ordu { fill: #1a9485 }
.other { fill: #a8b1b8 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .page { fill: #0d1117 }
  .other { fill: #59636e }
}
"""


def rows():
    for book in (GUIDE, ROOT / "entities" / "docs" / "src"):
        paragraphs = (book / "benchmarks.md").read_text(encoding="utf-8").split("\n\n")
        table = next(paragraph for paragraph in paragraphs if paragraph.startswith("|"))
        for line in table.splitlines()[2:]:
            yield [cell.strip(" *") for cell in line.split("|")[1:-1]]


def bar(top, style, name, rate, highest):
    length = round(BAR_MAX * rate / highest)
    return (
        f'<rect class="{style}" x="{BAR_LEFT}" y="{top}" width="{length}" height="13" rx="2"/>'
        f'<text x="{BAR_LEFT + length + 6}" y="{top + 11}">{name} {rate:,}</text>'
    )


def chart():
    title = "Operations a second. Longer is better. Each pair has its own scale."
    shapes = [f'<text x="12" y="22">{title}</text>']
    top = 34
    for work, own, alternative, other in rows():
        if not own:
            shapes.append(f'<text class="heading" x="12" y="{top + 18}">{work}</text>')
            top += 28
            continue
        rates = [int(rate.replace(",", "")) for rate in (own, other)]
        shapes.append(f'<text x="24" y="{top + 18}">{work}</text>')
        shapes.append(bar(top, "ordu", "Ordu", rates[0], max(rates)))
        shapes.append(bar(top + 15, "other", alternative, rates[1], max(rates)))
        top += 38
    size = f'width="{WIDTH}" height="{top}"'
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {top}">',
        f"<style>{STYLE}</style>",
        f'<rect class="page" {size} rx="6"/>',
        *shapes,
        "</svg>\n",
    ])


(GUIDE / "images" / "speed.svg").write_text(chart(), encoding="utf-8")
