"""The package's parts import only those below them (docs/internals/python.md)."""

import ast
from graphlib import TopologicalSorter
from pathlib import Path

import libdqlitepy

PACKAGE = Path(libdqlitepy.__file__).parent
LAYERS = [
    ["errors", "_library", "_native", "_values", "_steps", "_columns", "_row", "_quoting"],
    ["_binding"],
    ["_sql"],
    ["_turns"],
    ["monitoring", "sessions", "node"],
    ["_driver"],
    ["_leases"],
    ["dbapi", "aio"],
    ["_dialect"],
    ["sqlalchemy", "__init__", "django", "sqlite3", "_pyinstaller"],
]
HEIGHTS = {part: height for height, parts in enumerate(LAYERS) for part in parts}
FILES = {file.relative_to(PACKAGE).with_suffix("").parts: file for file in PACKAGE.rglob("*.py")}


def imports_of(file):
    """Yields the package's modules that a file imports, also inside functions and only for type checkers."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.ImportFrom) and node.module.startswith("libdqlitepy"):
            path = tuple(node.module.split(".")[1:])
            for it in node.names:
                yield next(filter(FILES.get, [(*path, it.name), (*path, it.name, "__init__"), path, (*path, "__init__")]))


def test_imports_lead_downwards_and_form_no_cycle():
    graph = {module: set(imports_of(file)) for module, file in FILES.items()}
    assert [(user, used) for user in graph for used in graph[user] if HEIGHTS[used[0]] > HEIGHTS[user[0]]] == []
    assert set(TopologicalSorter(graph).static_order()) == set(FILES)
