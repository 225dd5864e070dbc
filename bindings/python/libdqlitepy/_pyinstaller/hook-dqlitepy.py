# ruff: noqa: N999 (PyInstaller prescribes the name)
"""Adds the wheel's stub in the package dqlitepy, and the package libdqlitepy, whose library the stub loads."""

from PyInstaller.utils.hooks import collect_dynamic_libs  # type: ignore[import-untyped]

binaries = collect_dynamic_libs("dqlitepy")
hiddenimports = ["libdqlitepy"]
