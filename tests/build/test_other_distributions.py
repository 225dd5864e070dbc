"""scripts/setup --check on systems that are laid out otherwise than Debian: overlays change /usr and /etc for one process."""

import os
import subprocess

import pytest
from support import ROOT

SANDBOX = """
mount -t tmpfs tmpfs "$WORK" || exit 77
for folder in usr etc; do
  mkdir "$WORK/$folder" "$WORK/$folder.work"
  mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$WORK/$folder,workdir=$WORK/$folder.work" /$folder || exit 77
done
set -e
place() { mkdir -p "${1%/*}" && echo content > "$1"; }
remove_libclang() {
  find /usr/lib* /usr/local/lib* /usr/local/llvm* -maxdepth 3 -name 'libclang*.so*' -delete 2> /dev/null || true
}
unset LIBCLANG_PATH LD_LIBRARY_PATH LIBRARY_PATH SSL_CERT_FILE
export LLVM_CONFIG_PATH=/nowhere
"""


@pytest.fixture
def check(tmp_path):
    """Returns what setup complains about after the shell commands in `changes`."""
    if os.geteuid() != 0:
        pytest.skip("only root can change files in an overlay of /usr")

    def check(changes):
        command = ["unshare", "-m", "bash", "-c", f"{SANDBOX}{changes}\nscripts/setup --check"]
        environment = os.environ | {"WORK": str(tmp_path)}
        result = subprocess.run(command, capture_output=True, text=True, timeout=240, cwd=ROOT, env=environment)
        if result.returncode == 77 or result.stderr.startswith("unshare"):
            pytest.skip(f"needs mounts: {result.stderr.strip()}")
        assert result.returncode == (1 if result.stderr else 0), result.stderr
        return result.stderr

    return check


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param("place /usr/lib64/libclang.so.20.1", id="Fedora"),
        pytest.param("place /usr/lib/libclang.so", id="Arch"),
        pytest.param("place /usr/local/llvm20/lib/libclang.so", id="local"),
        pytest.param("place $WORK/l/libclang-20.so; export LD_LIBRARY_PATH=/nowhere:$WORK/l", id="LD_LIBRARY_PATH"),
        pytest.param("place $WORK/l/libclang.so; export LIBCLANG_PATH=$WORK/l", id="LIBCLANG_PATH"),
        pytest.param(
            "place $WORK/l/lib/libclang.so; LLVM_CONFIG_PATH=$WORK/c; echo 'echo $WORK/l' > $WORK/c; chmod +x $WORK/c",
            id="llvm-config",
        ),
    ],
)
def test_libclang_is_found_where_bindgen_finds_it(check, changes):
    assert check(f"remove_libclang; {changes}") == ""


def test_a_missing_libclang_is_named(check):
    assert "missing here: libclang-dev" in check("remove_libclang; place /usr/lib64/libclang-cpp.so.20")
    assert "contains no libclang" in check("export LIBCLANG_PATH=$WORK")


def test_fedoras_certificates_are_found(check):
    assert check("rm /etc/ssl/certs/ca-certificates.crt; place /etc/pki/tls/certs/ca-bundle.crt") == ""


def test_ubuntu_is_not_told_to_install_debians_rust(check):
    said = check(
        """echo ID=ubuntu > /etc/os-release; echo > /usr/bin/apt-cache
        mkdir $WORK/copy; cp -r scripts $WORK/copy; cd $WORK/copy; echo 'rust-version = "9.0"' > Cargo.toml"""
    )
    assert "Rust 9.0 or newer is needed" in said and "install Rust with rustup" in said and "rustc-web" not in said


@pytest.mark.parametrize(
    ("manager", "line"), [("dnf", "dnf install -y clang-devel xz"), ("pacman", "pacman -S --needed clang xz")]
)
def test_missing_packages_have_the_names_of_the_system(check, manager, line):
    assert line in check(f"remove_libclang; rm -f $(type -aP apt-get xz); ln -s true /usr/bin/{manager}")


def test_the_library_needs_none_of_the_tools_of_the_tests(check):
    remove = "rm -f /usr/bin/{apt-get,g++,c++,sqlite3,fusermount3}; export PYTHON=false"
    assert check(f"{remove}; scripts/setup library") == ""
    assert "PYTHON=false is no Python 3.10" in check(f"{remove}; scripts/setup demo")
