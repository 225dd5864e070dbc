"""Lists the public names of the Python package for Sphinx's autodoc, on a page for each module."""

import dis
import inspect
from importlib import import_module

from markup import described

MODULES = ("libdqlitepy", "libdqlitepy.aio", "libdqlitepy.sqlalchemy")


def is_ours(value: object) -> bool:
    return callable(value) and value.__module__.startswith("libdqlitepy")


def members(owner: type) -> list[str]:
    """The lines for the public members that this package defines. Those of its dialects are only for SQLAlchemy to call."""
    bases = [base for base in owner.__mro__ if is_ours(base) and base.__module__ != "libdqlitepy.sqlalchemy"]
    # Names with a capital are the exceptions, which a connection repeats for PEP 249.
    names = sorted({name for base in bases for name in vars(base) if name[0].islower()})
    for name in names:
        member = getattr(owner, name)
        if inspect.isfunction(member) or isinstance(member, property):
            described(f"{owner.__module__}.{owner.__name__}.{name}", inspect.getdoc(member))
    # autodoc does not see the attributes that only instances have.
    constructors = [vars(base).get("__init__") for base in bases]
    steps = [step for function in constructors if inspect.isfunction(function) for step in dis.get_instructions(function)]
    attributes = {step.argval for step in steps if step.opname == "STORE_ATTR" and step.argval[0].islower()} - set(names)
    options = [f":members: {', '.join(names)}", ":undoc-members:"] if names else []
    return [*options, "", *(f".. py:attribute:: {name}" for name in sorted(attributes))]


def entry(name: str, value: object) -> str:
    if not is_ours(value):
        shown = f"\n   :value: {value!r}" if isinstance(value, int | str | tuple | type) else ""
        return f".. py:data:: {name}{shown}"
    described(f"{value.__module__}.{name}", value.__doc__)
    if not isinstance(value, type):
        return f".. autofunction:: {name}"
    lines = [f".. autoexception:: {name}", ":show-inheritance:"] if issubclass(value, Exception) else [f".. autoclass:: {name}"]
    if value.__name__ == name:  # and not an alias
        lines += members(value)
    return "\n   ".join(lines)


def heading(value: object) -> str:
    if not is_ours(value):
        return "Constants"
    if not isinstance(value, type):
        return "Functions"
    return "Exceptions" if issubclass(value, Exception) else "Classes"


def pages() -> dict[str, str]:
    """The text of each page by its title."""
    found = {}
    package = import_module(MODULES[0])
    for title in MODULES:
        module = import_module(title)
        sections: dict[str, list[str]] = {"Functions": [], "Classes": [], "Exceptions": [], "Constants": []}
        # `open` is not in __all__, where it would hide the built-in function.
        for name in sorted({*module.__all__, *vars(module).keys() & {"open"}}):
            value = getattr(module, name)
            is_shared = module is not package and getattr(package, name, None) is value
            text = f".. py:data:: {name}\n\n   The same as :py:obj:`libdqlitepy.{name}`." if is_shared else entry(name, value)
            sections[heading(value)].append(f"```{{eval-rst}}\n{text}\n```\n")
        found[title] = f"```{{py:module}} {title}\n```\n\n{module.__doc__}\n"
        found[title] += "".join(f"\n## {name}\n\n{''.join(entries)}" for name, entries in sections.items() if entries)
    return found
