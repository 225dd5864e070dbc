"""The packed npm package with both module systems, bundlers, test runners and Bun.

The long tests install their own tools, so that the other tests' set-up does not wait for them.
"""

import json
import os
import platform
import re
import shutil
import subprocess
import urllib.error
import urllib.request
from contextlib import suppress

import pytest
from support import ROOT, nodejs, wait_until
from support.paths import LIBRARY

pytestmark = [pytest.mark.needs("node", "npm", "registries", nodejs.TOOLS), pytest.mark.xdist_group("node")]
GUIDE = ROOT / "docs/using/node.md"
NO_TELEMETRY = {"NEXT_TELEMETRY_DISABLED": "1", "DO_NOT_TRACK": "1"}
ORMS = [
    f"{name}@{json.loads((nodejs.PACKAGE / 'package.json').read_text())['devDependencies'][name]}"
    for name in ("kysely", "drizzle-orm")
]

NAMES = {
    "dqlitepy": "DatabaseError, open",
    "dqlitepy/drizzle": "drizzle",
    "dqlitepy/kysely": "DqlitepyDialect",
    "drizzle-orm": "DrizzleQueryError, sql",
    "drizzle-orm/sqlite-core": "BaseSQLiteDatabase",
    "kysely": "Kysely, SqliteAdapter",
}
IMPORTS = "".join(f'import {{ {names} }} from "{package}";\n' for package, names in NAMES.items())
REQUIRES = "".join(f'const {{ {names} }} = require("{package}");\n' for package, names in NAMES.items())
# Valid as JavaScript and as TypeScript. Returns the names of the checks that fail.
CHECK = """
async function check(dir = "data") {
  const db = await open(`file:app.db?dir=${dir}&address=127.0.0.1:0`);
  const [orm, dialect] = [drizzle(db), new DqlitepyDialect(db)];
  await db.runTransaction((tx) => tx.execute("CREATE TABLE IF NOT EXISTS t AS SELECT 7 AS a"));
  const error = await orm.run(sql`SELECT missing`).catch((error) => error);
  const blobs = [Buffer.from("a"), new Uint8Array([97]), new TextEncoder().encode("a"), new Uint8Array([97]).buffer];
  const checks = {
    rows: (await new Kysely({ dialect }).introspection.getTables())[0]?.name === "t",
    blobs: (await db.execute("SELECT hex(? || ? || ? || ?) AS a", blobs)).rows[0]?.a === "61616161",
    kysely: dialect.createAdapter() instanceof SqliteAdapter,
    drizzle: orm instanceof BaseSQLiteDatabase,
    wrapper: error instanceof DrizzleQueryError,
    cause: DatabaseError.find(error) instanceof DatabaseError,
  };
  await db.close();
  return Object.entries(checks).flatMap(([name, holds]) => (holds ? [] : name));
}
"""
MAIN = CHECK + "check().then((failed) => console.log(JSON.stringify(failed)));"


def attempt(folder, *command):
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": 900}
    return subprocess.run(command, cwd=folder, env=os.environ | NO_TELEMETRY | {"TMPDIR": str(folder)}, check=False, **options)


def run(folder, *command):
    done = attempt(folder, *command)
    assert done.returncode == 0, done.stdout
    return done.stdout


def failure(folder, *command):
    done = attempt(folder, *command)
    assert done.returncode > 0, done.stdout
    return done.stdout


def sample(word):
    (found,) = [it for it in re.findall(r"```\w+\n(.*?)```", GUIDE.read_text(), re.DOTALL) if word in it]
    return found


def install_with(folder, *tools):
    nodejs.add(folder, nodejs.archive(LIBRARY), *ORMS, *tools)


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    folder = tmp_path_factory.mktemp("package")
    nodejs.install(folder)
    return folder


@pytest.mark.every_case
@pytest.mark.parametrize("kind", ["c", "m"], ids=["CommonJS", "ESM"])
def test_an_adapter_has_the_types_and_classes_of_its_callers_orm(app, kind):
    (app / f"main.{kind}ts").write_text(IMPORTS + MAIN)
    # With node16, as in Node.js 20.3, CommonJS cannot load an ES module.
    run(app, nodejs.TOOLS / ".bin/tsc", "--strict", "--skipLibCheck", "--module", "node16", "--types", "node", f"main.{kind}ts")
    assert run(app, "node", f"main.{kind}js") == "[]\n"


BOTH = """
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import * as imported from "dqlitepy";
const require = createRequire(import.meta.url);
const required = require("dqlitepy");
assert.deepEqual({ ...imported }, { ...required });
const db = await required.open("file:app.db?dir=both&address=127.0.0.1:0");
for (const { drizzle } of [await import("dqlitepy/drizzle"), require("dqlitepy/drizzle")]) await drizzle(db).run("SELECT 1");
await imported.shutdown();
await assert.rejects(db.execute("SELECT 1"), imported.DatabaseError);
"""


def test_require_and_import_share_one_state(app):
    run(app, "node", "--input-type=module", "-e", BOTH)


def test_only_the_adapters_import_an_orm():
    """Every other file is only CommonJS, and would give a program in ESM a second copy."""
    importers = [it.name for it in nodejs.PACKAGE.glob("src/*.ts") if re.search(r'from "(kysely|drizzle-orm)', it.read_text())]
    assert sorted(importers) == ["drizzle.ts", "kysely.ts"]


def test_code_without_its_native_files_names_the_remedy(app, tmp_path):
    shutil.copytree(app / "node_modules/dqlitepy/dist", tmp_path / "dist")
    for entry in ("index", "drizzle", "kysely"):
        assert "--external:dqlitepy" in failure(tmp_path, "node", f"dist/{entry}.js")


def test_a_package_from_another_system_names_the_remedy(app, tmp_path):
    shutil.copytree(app / "node_modules/dqlitepy", tmp_path / "package")
    (tmp_path / "node_modules").symlink_to(app / "node_modules")
    manifest = json.loads((tmp_path / "package/package.json").read_text())
    assert manifest["libc"] == ["glibc"]
    (tmp_path / "package/package.json").write_text(json.dumps(manifest | {"libc": ["musl"]}))
    assert "make musl" in re.search(r"^Error: .*", failure(tmp_path, "node", "package"), re.MULTILINE)[0]


@pytest.mark.long
@pytest.mark.needs("musl-gcc")
def test_the_package_for_musl_refuses_glibc(tmp_path):
    """The platform comes from the library's header, so an empty library serves."""
    run(tmp_path, "musl-gcc", "-shared", "-Wl,--no-as-needed", "-xc", "/dev/null", "-o", "empty.so")
    archive = nodejs.archive(tmp_path / "empty.so")
    (tmp_path / "package.json").write_text("{}")
    assert "EBADPLATFORM" in failure(tmp_path, "npm", "install", "--prefer-offline", "--no-audit", archive)
    nodejs.add(tmp_path, "--force", archive)
    assert re.search(r"is for \w+ with musl, but the process runs on \w+ with glibc", failure(tmp_path, "node", "-r", "dqlitepy"))


@pytest.mark.long
def test_jest(tmp_path):
    install_with(tmp_path, "jest@30.5.2")
    (tmp_path / "guide.test.cjs").write_text(sample("expect("))
    # Jest loads the package again for each file, also within one process.
    for name in "ab":
        test = f'test("{name}", async () => expect(await check("{name}")).toEqual([]), 60_000);'
        (tmp_path / f"{name}.test.cjs").write_text(REQUIRES + CHECK + test)
    for mode in ("--runInBand", "--maxWorkers=2"):
        output = run(tmp_path, "npx", "jest", "--no-cache", mode)
        assert "3 passed, 3 total" in output and not re.search("did not exit|failed to exit", output), output


@pytest.mark.long
def test_vitest(tmp_path):
    install_with(tmp_path, "vitest@4.1.12")
    (tmp_path / "guide.test.cjs").write_text(sample("expect("))
    for name, timers in {"real": "", "fake": "vi.useFakeTimers();"}.items():
        test = f'test("{name}", async () => {{ {timers} expect(await check("{name}")).toEqual([]) }}, 60_000);'
        (tmp_path / f"{name}.test.js").write_text(IMPORTS + CHECK + test)
    for pool in ("forks", "threads"):
        assert "3 passed (3)" in run(tmp_path, "npx", "vitest", "run", "--no-color", "--globals", f"--pool={pool}")


@pytest.mark.long
def test_esbuild(tmp_path):
    install_with(tmp_path, "esbuild@0.28.2")
    for source, format_, bundle in (IMPORTS, "esm", "out/a.mjs"), (IMPORTS, "cjs", "out/b.cjs"), (REQUIRES, "cjs", "out/c.cjs"):
        (tmp_path / "app.js").write_text(source + MAIN)
        run(tmp_path, "npx", "esbuild", "app.js", "--bundle", "--platform=node", f"--format={format_}", f"--outfile={bundle}")
        assert "--external:dqlitepy" in re.search(r"^Error: .*", failure(tmp_path, "node", bundle), re.MULTILINE)[0]
    (tmp_path / "app.js").write_text(IMPORTS + MAIN)
    run(tmp_path, "sh", "-c", sample("npx esbuild"))
    assert run(tmp_path, "node", "out/app.js") == "[]\n"


@pytest.mark.long
def test_bun(tmp_path):
    package = f"@oven/bun-linux-{platform.machine().replace('x86_64', 'x64')}"
    install_with(tmp_path, f"{package}@1.5.0")
    for name, source in {"app.mjs": IMPORTS, "app.cjs": REQUIRES}.items():
        (tmp_path / name).write_text(source + MAIN)
        assert run(tmp_path, f"node_modules/{package}/bin/bun", name) == "[]\n"


@pytest.fixture(scope="module")
def next_app(tmp_path_factory):
    folder = tmp_path_factory.mktemp("next")
    install_with(folder, "next@16.5.3", "react@19.3.1", "react-dom@19.3.1")
    (folder / "app/api").mkdir(parents=True)
    (folder / "app/api/route.js").write_text(sample("function GET"))
    return folder


@pytest.mark.long
@pytest.mark.parametrize("bundler", ["--turbopack", "--webpack"])
def test_next_names_the_remedy(next_app, bundler):
    (next_app / "next.config.mjs").write_text("export default {};")
    assert "serverExternalPackages" in failure(next_app, "npx", "next", "build", bundler)


@pytest.mark.long
@pytest.mark.parametrize("bundler", ["--turbopack", "--webpack"])
def test_a_standalone_build_of_next_runs_away_from_its_project(next_app, bundler, address, tmp_path):
    def answer():
        with suppress(urllib.error.URLError), opener.open(f"http://{address}/api", timeout=60) as response:
            return json.load(response)

    (next_app / "next.config.mjs").write_text(sample("serverExternalPackages"))
    run(next_app, "npx", "next", "build", bundler)
    shutil.move(next_app / ".next/standalone", tmp_path / "server")
    host, port = address.split(":")
    variables = {"HOSTNAME": host, "PORT": port, "DATABASE_URI": f"file:app.db?dir={tmp_path}/data&address=127.0.0.1:0"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with subprocess.Popen(["node", tmp_path / "server/server.js"], env=os.environ | NO_TELEMETRY | variables) as server:
        try:
            assert wait_until(answer, 60) == [{"answer": 7}]
        finally:
            server.kill()
