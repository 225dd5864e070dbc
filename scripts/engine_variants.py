"""Builds the library again without some fixes of the engine, in seconds instead of a minute.

A full build runs with the commands of `recording`, which keep what the compiler and the linker were asked for. `build` then
repeats only the compilations whose source or headers differ, and links again. The Rust code is not compiled again:
it has no switches.
"""

from __future__ import annotations

import filecmp
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
ENGINE = ROOT / "vendor/dqlite"
GLUE = ROOT / "vendor/glue"
RECORDS = "ENGINE_VARIANTS_RECORDS"


def recording(target: Path) -> dict[str, str]:
    """The environment of a full build whose commands are kept below `target`."""
    records = target / "records"
    records.mkdir(parents=True, exist_ok=True)
    return {RECORDS: str(records), **compilers(target)}


def compilers(target: Path) -> dict[str, str]:
    """For each build in `target`, because cargo compiles everything again after a change of compiler."""
    target.mkdir(parents=True, exist_ok=True)
    compiler = target / "compiler"
    text = f'#!/bin/sh\n[ -n "${RECORDS}" ] || exec cc "$@"\nexec python3 {__file__} "$@"\n'
    if not compiler.exists() or compiler.read_text() != text:
        compiler.write_text(text)
        compiler.chmod(0o755)
    return {"CC": str(compiler), f"CARGO_TARGET_{host()}_LINKER": str(compiler)}


def host() -> str:
    said = subprocess.run(["rustc", "-vV"], check=True, capture_output=True, text=True).stdout
    found = re.search(r"^host: (\S+)", said, re.MULTILINE)
    return found[1].upper().replace("-", "_") if found else ""


def record(arguments: list[str]) -> None:
    """Keeps a command that compiles or links the engine, with the files that rustc removes after it has linked."""
    output = Path(output_of(arguments)).name if "-o" in arguments else ""
    # cargo repeats only some commands in the next build. A repeated one replaces its record.
    subject = output_of(arguments) if "-o" in arguments else " ".join(arguments)
    place = Path(os.environ[RECORDS], hashlib.sha256(f"{os.getcwd()} {subject}".encode()).hexdigest()[:32])
    by_rustc = re.fullmatch(r"libdqlitepy\.so|dqlitepy-\w+", output)
    if by_rustc or any(str(ENGINE) in argument for argument in arguments):
        shutil.rmtree(place, ignore_errors=True)
        kept = list(arguments)
        for i, argument in enumerate(arguments):
            path = Path(argument.rpartition("=")[2])
            if by_rustc and path.is_file() and (path.parent.name.startswith("rustc") or path.name.endswith(".rcgu.o")):
                place.mkdir(exist_ok=True)
                shutil.copy(path, place / path.name)
                kept[i] = argument.replace(str(path), str(place / path.name))
        place.with_suffix(".json").write_text(json.dumps({"folder": os.getcwd(), "arguments": kept}))
    os.execvp("cc", ["cc", *arguments])


class Variants:
    """The library and the tests' programs that a full build in `target` has recorded."""

    def __init__(self, target: Path) -> None:
        self.library = target / "release/libdqlitepy.so"
        self.copy = target / "engine-without"
        self.objects = target / "objects-without"
        self.compilations: dict[Path, tuple[Path, list[str]]] = {}
        """For each object file of the engine and the glue the folder and the arguments of its compiler."""
        self.links: list[tuple[Path, list[str]]] = []
        for path in sorted((target / "records").glob("*.json")):
            record = json.loads(path.read_text())
            folder, arguments = Path(record["folder"]), record["arguments"]
            if "-c" not in arguments:
                self.links.append((folder, arguments))
                continue
            sources = [argument for argument in arguments if argument.endswith(".c")]
            for source in filter(os.path.exists, sources):
                output = arguments[arguments.index("-o") + 1] if "-o" in arguments else Path(source).with_suffix(".o").name
                others = {*sources} - {source}
                self.compilations[folder / output] = (folder, [argument for argument in arguments if argument not in others])

    def test_program(self) -> Path:
        """The Rust tests of the library."""
        return next(Path(output) for _, arguments in self.links if "/dqlitepy-" in (output := output_of(arguments)))

    def build(self, without: tuple[str, ...]) -> None:
        """Writes the library and the programs to where the full build wrote them. Raises CalledProcessError."""
        shutil.rmtree(self.objects, ignore_errors=True)
        self.objects.mkdir()
        replaced: dict[str, str] = {}
        if without:
            subprocess.run([ROOT / "vendor/apply", "--without", ",".join(without), self.copy], check=True)
            for made in self.compilations:
                if self.differs(made, without):
                    replaced[str(made)] = str(self.objects / f"{len(replaced)}-{made.name}")
        for old, new in replaced.items():
            folder, arguments = self.compilations[Path(old)]
            self.compile(folder, [*without_output(arguments), "-o", new], without)
        archive = self.objects / "libdqlite_engine.a"
        library = [replaced.get(str(made), str(made)) for made in self.compilations if made.parent.name == "out"]
        subprocess.run(["ar", "crs", archive, *library], check=True)
        replaced["-ldqlite_engine"] = str(archive)
        for folder, arguments in self.links:
            linked = [replaced.get(argument, argument) for argument in arguments]
            linked = [argument for argument in linked if not any(f"--wrap={name}," in argument for name in without)]
            if output_of(arguments).endswith(self.library.name):
                linked = [*without_output(linked), "-o", str(self.library)]
            self.compile(folder, linked, without)

    def differs(self, made: Path, without: tuple[str, ...]) -> bool:
        """Whether a file that the object was made from is another one without these fixes."""
        # Only the first rule: with -MP, an empty one for each header follows.
        text = made.with_suffix(".d").read_text().replace("\\\n", " ").partition("\n")[0].partition(":")[2]
        for path in (Path(name) for name in text.split()):
            if path.is_relative_to(ENGINE):
                other = self.copy / path.relative_to(ENGINE)
                if not other.exists() or not filecmp.cmp(path, other, shallow=False):
                    return True
            elif path.is_relative_to(GLUE) and any(f"GLUE_WITH({name})" in path.read_text() for name in without):
                return True
        return False

    def compile(self, folder: Path, arguments: list[str], without: tuple[str, ...]) -> None:
        if without:
            arguments = [argument.replace(str(ENGINE), str(self.copy)) for argument in arguments]
        switches = [f"-DGLUE_WITHOUT_{name}=1" for name in without]
        subprocess.run(["cc", *arguments, *switches], check=True, cwd=folder)


def output_of(arguments: list[str]) -> str:
    return arguments[arguments.index("-o") + 1]


def without_output(arguments: list[str]) -> list[str]:
    if "-o" not in arguments:
        return arguments
    at = arguments.index("-o")
    return arguments[:at] + arguments[at + 2 :]


if __name__ == "__main__":
    record(sys.argv[1:])
