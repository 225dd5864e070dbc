"""Builds programs that use the Rust crate. Cargo would link the static library, whichever build is under test."""

import os
import subprocess
from pathlib import Path

from .paths import LIBRARY, ROOT


def compile_with_crate(source: Path, program: Path) -> Path:
    """Links the program with the library under test, and returns its path."""
    tools = subprocess.check_output([ROOT / "scripts/cargo", "--which"], text=True).strip()
    built, folder = ROOT / "target/release/deps", program.parent
    crate, json = folder / "libbinding.rlib", max(built.glob("libserde_json-*.rlib"), key=os.path.getmtime)
    for name in ("libdqlitepy.so", "libdqlitepy.so.0"):
        if not (folder / name).exists():
            (folder / name).symlink_to(LIBRARY)

    def rustc(*arguments: str | Path) -> None:
        subprocess.run([f"{tools}/rustc", "--edition=2024", f"-Ldependency={built}", *arguments], check=True, cwd=ROOT)

    rustc("--crate-type=rlib", f"--extern=serde_json={json}", ROOT / "bindings/rust/src/lib.rs", "-o", crate)
    rustc(f"--extern=dqlitepy={crate}", source, "-o", program, f"-L{folder}", "-ldqlitepy", f"-Clink-arg=-Wl,-rpath,{folder}")
    return program
