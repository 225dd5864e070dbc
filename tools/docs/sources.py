"""Writes the pages that Sphinx reads:  sources.py PROGRAM FOLDER

They are the README, all that its links lead to, and the generated references. The tables of docs/README.md become the navigation,
and those of docs/internals/README.md the chapters of the contributors' book.
"""

import html
import re
import shutil
import sys
from pathlib import Path

import c_reference
import command_reference
import python_reference
from markup import directive, with_c_links

ROOT = Path(__file__).resolve().parents[2]
README, INDEX = ROOT / "README.md", ROOT / "docs/README.md"
BOOK = ROOT / "docs/internals/README.md"
LINK = re.compile(r"(?P<image>!?)\[(?P<label>[^\[\]]*)\]\((?!\w+:)(?P<path>[^)#\s]+)(?P<anchor>#[^)]*)?\)")
LANGUAGES = {".c": "c", ".cpp": "cpp", ".h": "c", ".js": "js", ".lua": "lua", ".py": "python", ".rb": "ruby", ".rs": "rust"}


def page_of(file: Path) -> str:
    """The page that shows a file or folder of the repository."""
    return "index.md" if file == README else str(file.relative_to(ROOT)).removesuffix(".md") + ".md"


def capitalized(label: str) -> str:
    return (label[0].upper() + label[1:]).replace("`", "")


def navigation(index: Path) -> str:
    text = ""
    for caption, cell in re.findall(r"^\| (.*?) \| (\[.*) \|$", index.read_text(), re.MULTILINE):
        entries = [
            f"{capitalized(to['label'])} </{page_of((index.parent / to['path']).resolve())}>" for to in LINK.finditer(cell)
        ]
        text += directive("toctree", "", "\n".join([":hidden:", f":caption: {capitalized(caption)}", "", *entries]))
    return text


def markdown_of(file: Path) -> str:
    if file.suffix == ".md":
        # Pages of the manual have to be in the navigation; others are reached by links.
        settings = "" if file.parent.parent == INDEX.parent else "---\norphan: true\n---\n"
        diagram = re.compile(r"```mermaid\n(.*?)```", re.DOTALL)
        return settings + diagram.sub(lambda found: f'<pre class="mermaid">{html.escape(found[1])}</pre>', file.read_text())
    top = f"---\norphan: true\nnosearch: true\n---\n# `{file.relative_to(ROOT)}`\n\n"
    if file.is_dir():
        return top + "".join(f"* [`{it.name}`]({file.name}/{it.name})\n" for it in sorted(file.glob("[!._]*")))
    return f"{top}````{LANGUAGES.get(file.suffix, '')}\n{file.read_text()}\n````\n"


def written_pages(folder: Path) -> dict[str, str]:
    """Follows the links from the README, and copies the images on the way."""
    pages = {}
    files = [README]
    for file in files:
        text = markdown_of(file)
        for link in LINK.finditer(re.sub(r"```.*?```", "", text, flags=re.DOTALL)):
            target = (file.parent / link["path"]).resolve()
            if link["image"]:
                shutil.copy(target, with_parent(folder / target.relative_to(ROOT)))
                continue
            text = text.replace(link[0], f"[{link['label']}](/{page_of(target)}{link['anchor'] or ''})")
            if target not in files:
                files.append(target)
        pages[page_of(file)] = text
    return pages


def with_parent(file: Path) -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    return file


def main(program: str, folder: Path) -> None:
    header = (ROOT / "include/dqlitepy.h").read_text()
    pages = written_pages(folder)
    pages["index.md"] += directive("toctree", "", f":hidden:\n\n{page_of(INDEX)}") + navigation(INDEX)
    pages[page_of(BOOK)] += navigation(BOOK)
    references = {
        "docs/reference/c-api": ("C reference", c_reference.pages(header)),
        "docs/reference/python-api": ("Python reference", python_reference.pages()),
        "docs/reference/commands": ("Command reference", command_reference.pages(program)),
    }
    parents = [f"/{parent}.md" for parent in references]
    pages["docs/reference/api.md"] += directive("toctree", "", "\n".join([":maxdepth: 1", "", *parents]))
    for parent, (heading, reference) in references.items():
        entries = []
        for title, text in reference.items():
            label = title.partition(":")[0]
            page = f"{parent}/{re.sub('[^a-z]+', '-', label.lower())}.md"
            pages[page] = f"# {title}\n\n{text}"
            entries.append(f"{label} </{page}>")
        pages[f"{parent}.md"] = f"# {heading}\n\n" + directive("toctree", "", "\n".join([":maxdepth: 1", "", *entries]))
    c_names = c_reference.names(header)
    for page, text in pages.items():
        with_parent(folder / page).write_text(with_c_links(text, c_names))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
