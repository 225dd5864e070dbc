"""Builds programs that use the Go package, with the library under test."""

import os
import shutil
from pathlib import Path

from .paths import LIBRARY, ROOT
from .tools import RECIPES

PACKAGE = ROOT / "bindings/go"
DEBIAN = Path("/usr/share/gocode")
SQLITE3, GORM = DEBIAN / "src/github.com/mattn/go-sqlite3", DEBIAN / "src/github.com/jinzhu/gorm"
GORM_2 = RECIPES / "gorm"  # scripts/fetch-recipe-tools gorm


def install(folder: Path, library: Path = LIBRARY) -> dict[str, str]:
    """Puts the package into folder/src/dqlitepy, and the library beside it. Returns the environment for `go` and its programs."""
    shutil.copytree(PACKAGE, folder / "src/dqlitepy", ignore=shutil.ignore_patterns("tests"))
    for name in ("libdqlitepy.so", "libdqlitepy.so.0"):
        (folder / name).symlink_to(library)
    (folder / "dqlitepy.pc").write_text(
        "Name: dqlitepy\nDescription: under test\nVersion: 0\nLibs: -ldqlitepy\nLibs.private: -lm\n"
    )
    paths = dict.fromkeys(("PKG_CONFIG_PATH", "LIBRARY_PATH", "LD_LIBRARY_PATH"), str(folder)) | {"CPATH": str(ROOT / "include")}
    go = {"GOCACHE": str(RECIPES / "go"), "GOPATH": f"{folder}:{GORM_2}:{DEBIAN}", "GOPROXY": "off", "GOFLAGS": ""}
    return os.environ | paths | go | {"CGO_ENABLED": "1", "GO111MODULE": "off"}
