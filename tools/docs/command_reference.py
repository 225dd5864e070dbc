"""Turns the program's --help into a page for each command."""

import re
import subprocess

from markup import described, directive, escaped

# clap puts a description beside its name, or below it with a deeper indentation.
ITEM = re.compile(r"^ {2,6}(\S+(?: \S+)*)(.*\n(?: {7}.*\n|\n)*)", re.MULTILINE)
SECTION = re.compile(r"^([A-Z].*):\n((?: .*\n|\n)+)", re.MULTILINE)


def paragraphs(text: str) -> str:
    return "\n" + escaped("\n".join(line.strip() for line in text.splitlines()))


def pages(program: str, *words: str) -> dict[str, str]:
    """The text of each page by its title, for one command and those below it."""
    command = " ".join(["dqlitepy", *words])
    # Without the builder's variables, whose values the help could show.
    text = subprocess.check_output([program, *words, "--help"], env={"COLUMNS": "10000"}, text=True)
    about, _, text = text.partition("Usage: ")
    usage, _, text = text.partition("\n\n")
    usage = re.sub(r"\n +", "\n", usage)
    page = directive("program", command, "") + paragraphs(described(command, about)) + f"\n```\n{usage}\n```\n"
    below: dict[str, str] = {}
    _, *parts = SECTION.split(text)
    for title, part, remarks in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
        page += f"\n\n## {title}\n\n"
        items = ITEM.findall(part)
        if all(re.fullmatch(r"[a-z][a-z-]*", name) for name, _ in items):
            for name, summary in items:
                page += f"* `{name}`: {paragraphs(summary).strip()}\n"
                below |= pages(program, *words, name) if name != "help" else {}
        elif part.lstrip().startswith("-"):
            for name, meaning in items:
                described(f"{command} {name}", re.sub(r"\[.*?\]", "", meaning))
                page += directive("option", name, paragraphs(meaning))
        elif part.lstrip().startswith(("<", "[")):
            page += "".join(directive("describe", name, paragraphs(meaning)) for name, meaning in items)
        else:
            page += f"```\n{part.rstrip()}\n```\n"
        page += paragraphs(remarks)
    return {command: page, **dict(sorted(below.items()))}
