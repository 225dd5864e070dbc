"""Configures Sphinx for the pages that sources.py writes."""

import re
from importlib import import_module
from typing import Any

project = "libdqlitepy"
release = import_module(project).__version__
extensions = ["myst_parser", "sphinx.ext.autodoc"]

# Pages look as they do in the repository: the same anchors, and two hyphens stay two.
myst_heading_anchors = 4
myst_enable_extensions = ["colon_fence", "fieldlist"]
smartquotes = False
highlight_language = "none"

default_role = "literal"
add_module_names = False
maximum_signature_line_length = 90
toc_object_entries_show_parents = "hide"
python_use_unqualified_type_names = True

html_theme = "furo"
html_title = f"{project} {release}"
html_static_path = ["static"]
html_css_files = ["site.css"]
html_js_files = [("site.js", {"defer": "defer"})]
html_copy_source = False
html_show_copyright = False


def from_plain_text(app: Any, kind: str, name: str, value: object, options: object, lines: list[str]) -> None:
    """Docstrings are plain text, but autodoc reads reStructuredText."""
    text = re.sub(r"^Alias for field number \d+", "", "\n".join(lines))  # what Python writes for a named tuple
    text = re.sub(r"^(\S.*\n\n)(?= )", r"\1::\n\n", text, flags=re.MULTILINE)  # an indented sample
    lines[:] = text.replace("_...", r"\_...").split("\n")


def setup(app: Any) -> None:
    app.connect("autodoc-process-docstring", from_plain_text)
