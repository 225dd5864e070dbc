# ruff: noqa: N999 (PyInstaller prescribes the name)
"""Adds the wheel's stub in the package dqlitepy, and the package libdqlitepy, whose library the stub loads."""

from PyInstaller.utils.hooks import collect_data_files, collect_dynamic_libs  # type: ignore[import-untyped]

binaries = collect_dynamic_libs("dqlitepy")
# The corrections recognise the release by its sources, and load two modules from them.
datas = collect_data_files("dqlitepy", include_py_files=True, includes=["*.py"])
hiddenimports = ["libdqlitepy"]
