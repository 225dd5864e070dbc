"""vendor/fetch and vendor/fetch-sqlite where apt lacks the pinned sources.

A local HTTP server stands in for the makers' addresses, and for Debian's mirror. Most tests replace apt by scripts.
The copied lock files lose their real addresses.
"""

import functools
import hashlib
import http.server
import io
import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import threading

import pytest
from support import ROOT
from support.tools import need

APT_GET = """#!/bin/sh
case "$*" in
  *--print-uris*) echo "'file:/nowhere/dists/sid/InRelease' list 0" ;;
  *source*) cp "$OFFERED" . ;;
  *) [ -e "$OFFERED" ] || { echo 'E: no network'; exit 100; } ;;
esac
"""
APT_CACHE = """#!/bin/sh
file=${OFFERED##*/}
version=${file#*_}
printf 'Version: %s-1\\nChecksums-Sha256:\\n %s 1 %s\\n' "${version%.orig*}" "$(sha256sum < "$OFFERED" | cut -d' ' -f1)" "$file"
"""


def locked(name, key):
    return re.search(rf"(?m)^{key}=(.*)", (ROOT / f"vendor/{name}.lock").read_text())[1]


VERSION = locked("dqlite", "version")


@functools.cache
def pinned_files(name):
    environment = os.environ | {"DQLITE_URLS": "", "SQLITE3_URLS": ""}
    path = subprocess.check_output([ROOT / "vendor/download", f"{name}.lock"], text=True, env=environment).strip()
    with tarfile.open(path) as archive:
        return {member.name.split("/", 1)[1]: archive.extractfile(member).read() for member in archive if member.isfile()}


def newer_dqlite():
    files = pinned_files("dqlite")
    return files | {"include/dqlite.h": re.sub(rb"(VERSION_RELEASE +)\d+", rb"\g<1>99", files["include/dqlite.h"])}


def pack(path, files, top="makers-v1/"):
    """Packs otherwise than Debian: in another order, with other times and modes. A text stands for a link."""
    with tarfile.open(path, "w:gz", compresslevel=1) as archive:
        for name, content in sorted(files.items(), reverse=True):
            member = tarfile.TarInfo(top + name)
            member.mode, member.mtime = 0o700, 1234567
            if isinstance(content, str):
                member.type, member.linkname, content = tarfile.SYMTYPE, content, b""
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


class Checkout:
    """The scripts and locks of vendor/, without dqlite's patches and without anything downloaded."""

    def __init__(self, top, address):
        self.top, self.vendor, self.served, self.address = top, top / "vendor", top / "served", address
        for folder in ("vendor", "scripts", "bin"):
            (top / folder).mkdir()
        for name in ("fetch", "fetch-sqlite", "download", "unpack", "apply", "upgrade"):
            shutil.copy(ROOT / "vendor" / name, self.vendor)
        shutil.copytree(ROOT / "vendor/sqlite-patches", self.vendor / "sqlite-patches")
        shutil.copy(ROOT / "Cargo.lock", top)
        for name in ("dqlite", "sqlite3"):
            urls = f"urls={address}/missing {address}/{name}-VERSION.tar.gz?r=1"
            (self.vendor / f"{name}.lock").write_text(re.sub(r"(?m)^urls=.*", urls, (ROOT / f"vendor/{name}.lock").read_text()))
        cargo = f'#!/bin/sh\ncd {shlex.quote(str(ROOT))} && exec scripts/cargo "$@" --offline\n'
        (top / "scripts/crate-folder").symlink_to(ROOT / "scripts/crate-folder")
        for name, text in {"bin/apt-get": APT_GET, "bin/apt-cache": APT_CACHE, "scripts/cargo": cargo}.items():
            (top / name).write_text(text)
            (top / name).chmod(0o755)
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("DQLITE_", "SQLITE3_"))}
        self.environment |= {"PATH": f"{top}/bin:{os.environ['PATH']}", "no_proxy": "*", "OFFERED": str(top / "nothing")}
        self.environment["XDG_CACHE_HOME"] = str(top / "cache")

    def serve(self, name, files, **options):
        pack(self.served / f"{name}-{locked(name, 'version')}.tar.gz", files, **options)

    def offer_by_apt(self, version, files):
        self.environment["OFFERED"] = str(self.top / f"dqlite_{version}.orig.tar.gz")
        pack(self.environment["OFFERED"], files)

    def run(self, script, *arguments, code=0, **variables):
        command, environment = [self.vendor / script, *arguments], self.environment | variables
        result = subprocess.run(command, capture_output=True, text=True, timeout=240, env=environment)
        assert result.returncode == code, result.stderr
        assert code == 0 or "What to do: " in result.stderr
        assert not list(self.vendor.glob(".fetch/tmp.*"))
        return result.stderr

    def engine(self):
        tree = self.vendor / "dqlite"
        files = [file for file in tree.rglob("*") if file.is_file() and file.name != ".fetched"]
        return {str(file.relative_to(tree)): file.read_bytes() for file in files}


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / "served").mkdir()
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path / "served")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield Checkout(tmp_path, f"http://127.0.0.1:{server.server_port}")
        finally:
            server.shutdown()


@pytest.fixture
def publish(checkout):
    """Points the real apt at a signed mirror on the local server. Yields a function that gives a suite its one package."""
    need("apt-get", "gpg")
    top, mirror = checkout.top, checkout.served / "debian"
    shutil.rmtree(top / "bin")
    (top / "etc").mkdir(mode=0o700)
    gpg = ["gpg", "--homedir", top / "etc", "--batch", "--quiet"]
    (top / "etc/sources.list").write_text(f"deb [signed-by={top}/etc/key.gpg] {checkout.address}/debian stable main\n")
    (top / "apt.conf").write_text(f'Dir::Etc "{top}/etc"; Dir::State "{top}"; Dir::Cache "{top}"; APT::Sandbox::User "";')
    (top / "lists/partial").mkdir(parents=True)
    checkout.environment["APT_CONFIG"] = str(top / "apt.conf")

    def entry(file, folder):
        return f" {hashlib.sha256(file.read_bytes()).hexdigest()} {file.stat().st_size} {file.relative_to(folder)}\n"

    def add(suite, name, version, files):
        pool, lists = f"pool/main/{name[0]}/{name}", mirror / "dists" / suite
        archive, sources = mirror / pool / f"{name}_{version}.orig.tar.gz", lists / "main/source/Sources"
        for file in archive, sources:
            file.parent.mkdir(parents=True, exist_ok=True)
        pack(archive, files)
        fields = f"Package: {name}\nBinary: {name}\nVersion: {version}-1\nDirectory: {pool}\n"
        sources.write_text(f"{fields}Checksums-Sha256:\n{entry(archive, archive.parent)}")
        release = f"Suite: {suite}\nComponents: main\nDate: Thu, 01 Jan 2026 00:00:00 UTC\nSHA256:\n{entry(sources, lists)}"
        (lists / "InRelease").write_bytes(subprocess.check_output([*gpg, "--clearsign"], input=release.encode()))
        return archive

    try:
        subprocess.run([*gpg, "--passphrase", "", "--quick-generate-key", "mirror", "ed25519"], check=True)
        subprocess.run([*gpg, "--output", top / "etc/key.gpg", "--export"], check=True)
        yield add
    finally:
        subprocess.run(["gpgconf", "--homedir", top / "etc", "--kill", "gpg-agent"], check=False)


@pytest.mark.long
def test_every_suite_is_searched_although_the_mirror_lacks_some(checkout, publish):
    publish("sid", "dqlite", "1.18.99", newer_dqlite())
    publish("oldstable", "dqlite", VERSION, pinned_files("dqlite"))
    checkout.run("fetch", DQLITE_URLS="")
    assert checkout.engine() == pinned_files("dqlite")


def test_the_pinned_file_is_found_in_a_suite_of_any_name(checkout, publish):
    archive, lock = publish("unheard-of", "dqlite", VERSION, pinned_files("dqlite")), checkout.vendor / "dqlite.lock"
    lock.write_text(lock.read_text().replace(locked("dqlite", "sha256"), hashlib.sha256(archive.read_bytes()).hexdigest()))
    checkout.run("fetch", DQLITE_URLS="")
    assert checkout.engine() == pinned_files("dqlite")


@pytest.mark.long
def test_another_sqlite_is_taken_if_it_leads_to_the_same_parser(checkout, publish):
    files = pinned_files("sqlite3")
    publish("sid", "sqlite3", "3.99.0", files | {"src/parse.y": files["src/parse.y"].replace(b"SQLITE_ENABLE_UPDATE_DEL", b"X")})
    publish("testing", "sqlite3", "3.98.0", files | {"tool/lemon.c": files["tool/lemon.c"] + b"/* changed */\n"})
    said = checkout.run("fetch-sqlite", SQLITE3_URLS="")
    assert "3.99.0.orig.tar.gz has other content" in said
    assert (checkout.vendor / "sqlite/sqlite3.c").read_bytes() == (ROOT / "vendor/sqlite/sqlite3.c").read_bytes()


def test_an_unsigned_sqlite_must_be_the_pinned_one(checkout):
    files = pinned_files("sqlite3")
    checkout.serve("sqlite3", files | {"tool/lemon.c": files["tool/lemon.c"] + b"/* changed */\n"})
    assert "has other content" in checkout.run("fetch-sqlite", code=1)


@pytest.mark.parametrize("name", ["dqlite", "sqlite3"])
def test_the_permanent_address_names_the_checksum(checkout, name):
    (checkout.served / "file").mkdir()
    pack(checkout.served / "file" / locked(name, "sha1"), pinned_files(name))
    path = locked(name, "urls").split()[-1].split("/", 3)[3]
    checkout.run("download", f"{name}.lock", **{f"{name.upper()}_URLS": f"{checkout.address}/{path}"})


@pytest.mark.parametrize("name", ["dqlite", "sqlite3", "mptest"])
def test_the_archive_of_snapshots_is_the_last_address(name):
    *makers, last = locked(name, "urls").split()
    assert makers and all("VERSION" in address for address in makers) and "SHA1" in last


@pytest.mark.long
def test_the_users_cache_outlives_a_checkout_and_is_verified(checkout):
    def fetch_anew(**options):
        for folder in ("dqlite", ".fetch"):
            shutil.rmtree(checkout.vendor / folder, ignore_errors=True)
        return checkout.run("fetch", **options)

    checkout.serve("dqlite", pinned_files("dqlite"))
    fetch_anew()
    fetch_anew(DQLITE_URLS="")
    assert checkout.engine() == pinned_files("dqlite")
    (kept,) = (checkout.top / "cache/libdqlitepy").iterdir()
    pack(kept, newer_dqlite())
    assert "has other content" in fetch_anew(code=1, DQLITE_URLS="")
    # A cache that cannot be written does not stop the build.
    fetch_anew(XDG_CACHE_HOME=str(kept))


def test_an_edited_source_is_reported(checkout):
    source, report = checkout.top / "own.tar.gz", f"differs from the pinned {VERSION}"
    pack(source, pinned_files("dqlite"))
    assert report not in checkout.run("fetch", DQLITE_SOURCE=str(source))
    tree = shutil.copytree(checkout.vendor / "dqlite", checkout.top / "tree")
    (tree / "src/server.c").write_text("edited")
    assert report in checkout.run("fetch", DQLITE_SOURCE=str(tree))
    assert report in (checkout.vendor / "dqlite/.fetched").read_text()


@pytest.mark.parametrize("top", ["makers-v1/", "./", ""])
def test_the_makers_archive_is_taken_however_it_is_packed(checkout, top):
    checkout.serve("dqlite", pinned_files("dqlite") | {"unpinned.c": b"not verified"}, top=top)
    checkout.run("fetch")
    assert checkout.engine() == pinned_files("dqlite")
    # It is downloaded once.
    shutil.rmtree(checkout.vendor / "dqlite")
    assert "downloading" not in checkout.run("fetch", DQLITE_URLS="")


def test_a_system_without_apt_and_curl(checkout):
    (checkout.top / "few").mkdir()
    programs = (
        "awk basename bash cat chmod cut dirname find grep gzip head ls mkdir mktemp mv rm sed sha256sum sort tail tar xargs"
    )
    for name in programs.split():
        (checkout.top / "few" / name).symlink_to(shutil.which(name))
    checkout.serve("dqlite", pinned_files("dqlite"))
    assert "neither curl nor python3" in checkout.run("fetch", code=1, PATH=str(checkout.top / "few"))
    (checkout.top / "few/python3").symlink_to(os.path.realpath(sys.executable))
    checkout.run("fetch", PATH=str(checkout.top / "few"))
    assert checkout.engine() == pinned_files("dqlite")


@pytest.mark.parametrize(
    "change", [{"src/server.c": b"changed"}, {"src/added.c": b""}, {"src/link.c": "server.c"}, {"LICENSE": None}], ids=str
)
def test_other_content_is_refused(checkout, change):
    checkout.serve(
        "dqlite", {name: content for name, content in (pinned_files("dqlite") | change).items() if content is not None}
    )
    said = checkout.run("fetch", code=1)
    assert all(reason in said for reason in ("apt: E: no network", "/missing: ", "404", ".tar.gz?r=1: it"))
    assert checkout.engine() == {}


def test_a_variable_replaces_the_addresses(checkout):
    checkout.serve("dqlite", pinned_files("dqlite"))
    assert checkout.address not in checkout.run("fetch", code=1, DQLITE_URLS="")
    (checkout.served / "page").write_text("<html>Please sign in</html>")
    pack(checkout.served / "mirror", pinned_files("dqlite"))
    assert "/missing" not in checkout.run("fetch", DQLITE_URLS=f"{checkout.address}/page {checkout.address}/mirror")


def test_source_archives_take_a_named_source_only_if_it_is_the_pinned_one(checkout):
    source = checkout.top / "own.tar.gz"
    pack(source, newer_dqlite())
    assert "DQLITE_SOURCE has other content" in checkout.run("download", "dqlite.lock", code=1, DQLITE_SOURCE=str(source))
    pack(source, pinned_files("dqlite"))
    checkout.run("download", "dqlite.lock", DQLITE_SOURCE=str(source))


def test_a_repacked_archive_of_apt_is_taken(checkout):
    checkout.offer_by_apt(VERSION, pinned_files("dqlite"))
    assert checkout.address not in checkout.run("fetch")
    assert checkout.engine() == pinned_files("dqlite")


@pytest.mark.long
def test_another_version_is_never_taken_unasked(checkout):
    checkout.offer_by_apt("1.18.99", newer_dqlite())
    assert "its lists do not have this version" in checkout.run("fetch", code=1)
    assert "its lists do not have this version" in checkout.run("upgrade", "1.18.98", code=1)
    assert checkout.engine() == {}
    checkout.serve("dqlite", pinned_files("dqlite"))
    checkout.run("fetch")
    assert checkout.engine() == pinned_files("dqlite")


def test_an_upgrade_pins_the_new_content(checkout):
    (checkout.vendor / "patches").mkdir()
    (checkout.vendor / "patches/series").touch()
    checkout.offer_by_apt("1.18.99", newer_dqlite())
    checkout.run("upgrade", "newest")
    assert checkout.engine() == newer_dqlite()
    lock = (checkout.vendor / "dqlite.lock").read_text()
    assert "version=1.18.99\n" in lock and locked("dqlite", "sha1") not in lock


def test_another_version_that_was_stamped_as_pinned_is_replaced(checkout):
    checkout.serve("dqlite", pinned_files("dqlite"))
    checkout.run("fetch")
    (checkout.vendor / "dqlite/include/dqlite.h").write_bytes(newer_dqlite()["include/dqlite.h"])
    assert "another version" in checkout.run("fetch", "--check", code=1)
    checkout.run("fetch")
    assert checkout.engine() == pinned_files("dqlite")


@pytest.mark.long
def test_sqlite_is_the_pinned_one_or_the_build_fails(checkout):
    source, wanted = checkout.vendor / "sqlite/sqlite3.c", (ROOT / "vendor/sqlite/sqlite3.c").read_bytes()
    assert "cannot get sqlite3" in checkout.run("fetch-sqlite", code=1)
    assert not source.exists()

    files = pinned_files("sqlite3")
    pack(checkout.top / "other.tar.gz", files | {"src/parse.y": files["src/parse.y"].replace(b"SQLITE_ENABLE_UPDATE_DEL", b"X")})
    checkout.run("fetch-sqlite", code=1, SQLITE3_SOURCE=str(checkout.top / "other.tar.gz"))
    assert "does not exist" in checkout.run("fetch-sqlite", code=1, SQLITE3_SOURCE=str(checkout.top / "nothing"))
    assert not source.exists()

    checkout.serve("sqlite3", files)
    checkout.run("fetch-sqlite")
    assert source.read_bytes() == wanted

    # A new time would make cargo compile it again.
    made = source.stat().st_mtime_ns
    with open(checkout.vendor / "sqlite3.lock", "a") as lock:
        lock.write("# a comment\n")
    checkout.run("fetch-sqlite")
    assert source.stat().st_mtime_ns == made

    # As a build without network used to leave it. build.rs asks with --check.
    checkout.serve("dqlite", pinned_files("dqlite"))
    checkout.run("fetch")
    checkout.run("fetch", "--check")
    source.write_bytes(wanted.replace(b"#define SQLITE_UDL_CAPABLE_PARSER 1\n", b""))
    assert "vendor/sqlite is not" in checkout.run("fetch", "--check", code=1)
    checkout.run("fetch-sqlite")
    assert source.read_bytes() == wanted


@pytest.mark.long
def test_a_changed_patch_of_sqlite_needs_a_new_fetch_and_a_new_checksum(checkout):
    source, patch = checkout.vendor / "sqlite/sqlite3.c", checkout.vendor / "sqlite-patches/largest-leaf.patch"
    checkout.serve("sqlite3", pinned_files("sqlite3"))
    checkout.run("fetch-sqlite")
    checkout.run("apply", "--sqlite", "--without", "largest_leaf", checkout.top / "without")
    assert ["65515)" in it.read_text() for it in (source, checkout.top / "without/sqlite3.c")] == [True, False]

    patch.write_text(patch.read_text().replace("65515)", "65000)"))
    assert "vendor/sqlite is not" in checkout.run("fetch-sqlite", "--check", code=1)
    checksum = re.search(r"with the patches the result has the checksum (\w+)", checkout.run("fetch-sqlite", code=1))[1]
    lock = checkout.vendor / "sqlite3.lock"
    lock.write_text(lock.read_text().replace(locked("sqlite3", "patched"), checksum))
    checkout.run("fetch-sqlite")
    assert "MIN(pgsz, 65000)" in source.read_text()

    patch.write_text(patch.read_text().replace("-      pConfig->pgsz", "-      other"))
    assert "sqlite-patches/largest-leaf.patch does not fit" in checkout.run("fetch-sqlite", code=1)


@pytest.mark.long
def test_cargo_fetches_a_missing_source_once_unless_it_is_offline(checkout):
    """A small package with the build step of the real ones. packaging/checks/newcomer builds those."""
    checkout.serve("dqlite", pinned_files("dqlite"))
    checkout.serve("sqlite3", pinned_files("sqlite3"))
    checkout.run("fetch-sqlite")
    package = checkout.top / "package"
    (package / ".cargo").mkdir(parents=True)
    (package / "Cargo.toml").write_text('package = { name = "small", edition = "2024" }\nlib.path = "lib.rs"\nworkspace = {}')
    (package / "lib.rs").touch()
    (package / "build.rs").write_text(f"""
        #[path = "{ROOT}/tools/build-steps/sources.rs"] mod sources;
        fn main() -> std::io::Result<()> {{
            println!("cargo:rerun-if-changed=../vendor/dqlite");
            sources::fetch("../vendor/fetch".as_ref(), "../vendor/dqlite".as_ref())
        }}""")

    def build(*options, config="", **variables):
        (package / ".cargo/config.toml").write_text(config)
        command = [ROOT / "scripts/cargo", "build", *options]
        return subprocess.run(command, cwd=package, env=checkout.environment | variables, capture_output=True, text=True).stderr

    for said in build("--offline"), build("--frozen"), build(CARGO_NET_OFFLINE="true"), build(config="[net]\noffline = true"):
        assert "told to stay offline" in said
    assert "Finished" in build() and checkout.engine() == pinned_files("dqlite")
    assert "Compiling" not in build()
