"""Quotes names for SQL."""


def quoted_identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
