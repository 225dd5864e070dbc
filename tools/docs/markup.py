"""Writes MyST, the Markdown that Sphinx reads."""

import re
from collections.abc import Container


def directive(name: str, argument: str, body: str) -> str:
    # The fence has to be longer than those inside it.
    fence = max(re.findall(r"^:{3,}", body, re.MULTILINE), default="::") + ":"
    return f"\n{fence}{{{name}}} {argument}\n{body}\n{fence}\n"


def described(name: str, description: str | None) -> str:
    if not description or description.isspace():
        raise SystemExit(f"docs: {name} has no description. What to do: write one where it is defined")
    return description


def escaped(text: str) -> str:
    """Keeps plain text from being read as Markdown, apart from its code spans and lists."""
    return re.sub(r"(`[^`]*`)|[\\*<\[&]", lambda found: found[1] or f"\\{found[0]}", text)


def with_c_links(text: str, names: Container[str]) -> str:
    """Links these names to the C reference, except inside samples, headings, signatures, links and longer code spans."""
    left_alone = r"^```[\s\S]*?^```|^(?: {4}|#|:::).*|\[[^\]]*\]\([^)]*\)"

    def link(found: re.Match[str]) -> str:
        name = found[0].strip("`")
        return f"{{c:data}}`{name}`" if name in names else found[0]

    return re.sub(rf"{left_alone}|`[^`]*`|\bdqlitepy_\w+", link, text, flags=re.MULTILINE | re.IGNORECASE)
