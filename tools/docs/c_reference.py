"""Turns the header, as cbindgen lays it out, into a page for each of its sections."""

import re

from markup import described, directive, escaped

DECLARATION = re.compile(
    r"(?:^ */\*\*\n(?P<comment>(?: +\*(?: .*)?\n)*) +\*/\n)?^ *(?P<code>#define .*|typedef struct \{[\s\S]*?^\} \w+;|\w[^;]*;)",
    re.MULTILINE,
)
FIELDS = {r"param (\w+)": r"param \1", "return": "returns", "note": "Note", "since": "Since"}


def description(comment: str | None) -> str:
    text = escaped(re.sub(r"^ +\* ?", "", comment or "", flags=re.MULTILINE))
    for tag, field in FIELDS.items():
        text = re.sub(rf"^@{tag} ", rf"\n:{field}: ", text, flags=re.MULTILINE)
    return f"\n{text}"


def entry(comment: str | None, code: str) -> str:
    line = " ".join(code.split()).rstrip(";")
    text = described(line, description(comment))
    if line.startswith("#define"):
        _, name, value = line.split(maxsplit=2)
        return directive("c:macro", name, f"\n`{value}`: {text.lstrip()}")
    if line.startswith("typedef struct"):
        for about, member in DECLARATION.findall(code.partition("\n")[2]):
            text += directive("c:member", member.rstrip(";"), description(about))
        return directive("c:struct", line.split()[-1], text)
    if line.startswith("typedef"):
        return directive("c:type", line.removeprefix("typedef "), text)
    return directive("c:function", line, text)


def declarations(header: str) -> str:
    return header.partition("/* dqlitepy:cdef:begin */")[2].partition("/* dqlitepy:cdef:end */")[0]


def names(header: str) -> set[str]:
    code = " ".join(code for _, code in DECLARATION.findall(declarations(header)))
    return set(re.findall(r"\bdqlitepy_\w+", code, re.IGNORECASE))


def pages(header: str) -> dict[str, str]:
    """The text of each page by its title."""
    first, *rest = re.split(r"/\* =+ (.*) =+ \*/", declarations(header))
    found = {
        title: "".join(entry(*declaration) for declaration in DECLARATION.findall(section))
        for title, section in zip(rest[::2], rest[1::2], strict=True)
    }
    for title, keyword in {"Types": "typedef", "Constants": "#define"}.items():
        found[title] = "".join(entry(comment, code) for comment, code in DECLARATION.findall(first) if code.startswith(keyword))
    return found
