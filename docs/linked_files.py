"""A preprocessor of mdBook that adds the files outside a book to which that book links.

A page links to such a file by its relative path, which works in a checkout and on a forge. The
built book has no repository beside it. So each linked file becomes a page under `repository/`, and
the link leads there. A link to the other book leads to where that is built.
"""

import json
import os
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# The sources of each book, and its folder in the built site.
BOOKS = {ROOT / "docs" / "src": Path(), ROOT / "entities" / "docs" / "src": Path("entities")}
# mdBook runs a preprocessor in the folder of the book.
GUIDE = Path.cwd().resolve() / "src"

# Matches a block of code, which stays as it is, or the path of a relative link.
CODE_OR_LINK = re.compile(r"^```.*?^```|\]\((?P<path>[^:#)\s]+)(?=[#)])", re.DOTALL | re.MULTILINE)


def page_of(file):
    """Returns the path of a file within the book."""
    for sources, folder in BOOKS.items():
        if file.is_relative_to(sources):
            page = "index.html" if file.name == "SUMMARY.md" else file.relative_to(sources)
            return Path(os.path.relpath(folder / page, BOOKS[GUIDE]))
    page = "repository" / file.relative_to(ROOT)
    return page if page.suffix == ".md" else Path(f"{page}.md")


def redirect_links(text, file, linked):
    """Returns the text of `file` with links within the book. Adds outside targets to `linked`."""

    def redirect(match):
        if not match["path"]:
            return match[0]
        target = (file.parent / match["path"]).resolve()
        if not target.exists():
            sys.exit(f"{file} has a broken link: {match['path']}")
        if not any(map(target.is_relative_to, BOOKS)) and target not in linked:
            linked.append(target)
        return "](" + Path(os.path.relpath(page_of(target), page_of(file).parent)).as_posix()

    return CODE_OR_LINK.sub(redirect, text)


def redirect_chapters(items, linked):
    for item in items:
        if "Chapter" in item:
            page = item["Chapter"]
            page["content"] = redirect_links(page["content"], GUIDE / page["source_path"], linked)
            redirect_chapters(page["sub_items"], linked)


def content_of(file, name, linked):
    if file.is_dir():
        return f"# `{name}`\n\nOpen this folder in your checkout of Ordu.\n"
    text = file.read_text(encoding="utf-8")
    if file.suffix == ".md":
        return redirect_links(text, file, linked)
    return f"# `{name}`\n\n````{file.suffix[1:] or 'text'}\n{text.rstrip()}\n````\n"


def chapter(name, path, content, number, sub_items=()):
    fields = dict(name=name, path=path, content=content, number=number, sub_items=sub_items)
    return {"Chapter": dict(fields, parent_names=[])}


def appendix(linked):
    pages = []
    # The list grows meanwhile, because a linked document has links too.
    for file in linked:
        name = file.relative_to(ROOT).as_posix()
        pages.append((name, page_of(file).as_posix(), content_of(file, name, linked)))
    pages.sort()
    index = "# Linked files\n\nThis book links to these files of Ordu's repository.\n\n"
    index += "".join(f"* [{name}](../{path})\n" for name, path, _ in pages)
    # The sidebar nests the chapters by their numbers, which it does not show.
    chapters = [chapter(*page, [0, number]) for number, page in enumerate(pages)]
    return chapter("Linked files", "repository/index.md", index, [0], chapters)


def main():
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    linked = []
    redirect_chapters(book["items"], linked)
    book["items"].append(appendix(linked))
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
