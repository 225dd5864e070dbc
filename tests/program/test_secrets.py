"""Certificates and keys are read in all usual forms, and no message shows a key."""

import base64
import re
import subprocess
from contextlib import closing

import libdqlitepy
import pytest
from support import free_address, start_node
from support.program import run

# This key protects nothing.
AGE_KEY = "AGE-SECRET-KEY-1QYQSZQGPQYQSZQGPQYQSZQGPQYQSZQGPQYQSZQGPQYQSZQGPQYQSZ9K4CN"
AGE_KEYS = {"age": AGE_KEY, "age in lower case": AGE_KEY.lower(), "age file": f"# created: today\\n{AGE_KEY}"}
KINDS = {"ecdsa": "ec -pkeyopt ec_paramgen_curve:P-256", "ed25519": "ed25519", "rsa": "rsa:2048"}

# What files and environment variables make of PEM.
TEXTS = {
    "plain": lambda pem: pem,
    "quotes": lambda pem: f'"{pem.strip()}"',
    "base64": lambda pem: base64.b64encode(pem.encode()).decode(),
    "lines of base64": lambda pem: base64.encodebytes(pem.encode()).decode(),
    "one line": lambda pem: pem.replace("\n", " "),
    "no line ends": lambda pem: pem.replace("\n", ""),
    "escapes": lambda pem: pem.replace("\n", "\\n"),
    "attributes": lambda pem: "Bag Attributes\n    friendlyName: NOT ENCRYPTED\nKey Attributes: <No Attributes>\n" + pem,
    "windows": lambda pem: "\ufeff" + pem.replace("\n", " \r\n"),
    "body": lambda pem: "\n".join(pem.splitlines()[1:-1]),
}


def openssl(words, stdin=b""):
    return subprocess.run(["openssl", *words.split()], input=stdin, capture_output=True, check=True).stdout


@pytest.fixture(scope="module")
def pairs(tmp_path_factory):
    """A certificate and its key in PEM, for each kind of key."""
    folder, made = tmp_path_factory.mktemp("pairs"), {}
    for kind, options in KINDS.items():
        names = "-subj /CN=test -addext subjectAltName=DNS:test"
        certificate = openssl(f"req -x509 -newkey {options} -nodes -keyout {folder}/key {names}")
        made[kind] = certificate.decode(), (folder / "key").read_text()
    return made


@pytest.fixture(autouse=True)
def without_tls_afterwards():
    yield
    libdqlitepy.set_tls(None)


def use(certificate, key):
    libdqlitepy.set_tls(libdqlitepy.Tls(certificate, key))


def use_files(folder, certificate, key):
    for name, content in (("crt", certificate), ("key", key)):
        (folder / name).touch(0o600)
        (folder / name).write_bytes(content)
    use(folder / "crt", folder / "key")


def assert_hidden(given, message):
    pieces = [word[at : at + 16] for word in re.findall(r"[\w+/]{24,}", given) for at in range(len(word) - 16)]
    assert pieces
    assert not [piece for piece in pieces if piece in message], message


@pytest.mark.parametrize("kind", KINDS)
def test_pem_is_read_in_every_form_of_text(pairs, tmp_path, kind):
    certificate, key = pairs[kind]
    for form in TEXTS.values():
        use(form(certificate), form(key))
        use_files(tmp_path, form(certificate).encode(), form(key).encode())


def test_files_are_read_as_openssl_writes_them(pairs, tmp_path):
    for kind, pair in pairs.items():
        certificate, key = (text.encode() for text in pair)
        keys = ["pkey -outform DER", "pkcs8 -topk8 -nocrypt -outform DER", "pkey -text"]
        if kind != "ed25519":
            keys += ["pkey -traditional"]
        if kind == "ecdsa":
            keys += ["ec -no_public", "ec -conv_form compressed", "ec -param_enc explicit"]
        for words in keys:
            use_files(tmp_path, certificate, openssl(words, key))
        for words in ("x509 -outform DER", "x509 -text", "x509 -addtrust serverAuth -trustout"):
            use_files(tmp_path, openssl(words, certificate), key)
        both = b"caf\xe9\n" + openssl("ecparam -name prime256v1") + key + certificate
        use_files(tmp_path, both, both)


def test_a_cluster_works_with_a_key_that_lacks_its_public_part(pairs, tmp_path):
    certificate, key = pairs["ecdsa"]
    use_files(tmp_path, openssl("x509 -outform DER", certificate.encode()), openssl("ec -no_public", key.encode()))
    address = free_address()
    with closing(start_node(address, tmp_path / "node")), closing(libdqlitepy.connect(addresses=address)) as db:
        assert db.execute("SELECT 1").fetchall() == [(1,)]


def test_a_certificate_that_is_commented_out_is_not_read(pairs):
    certificate, key = pairs["ecdsa"]
    for before in ("#", "old\nremoved: "):
        with pytest.raises(libdqlitepy.Error, match="holds no certificate"):
            use(before + certificate, key)


def test_protected_keys_are_refused_with_the_command_that_converts_them(pairs, tmp_path):
    certificate, key = (text.encode() for text in pairs["ecdsa"])
    for words in ("pkey -aes128", "pkey -aes128 -traditional", "pkcs8 -topk8 -outform DER"):
        with pytest.raises(libdqlitepy.Error, match=r"is encrypted.*openssl pkey"):
            use_files(tmp_path, certificate, openssl(f"{words} -passout pass:test", key))
    with pytest.raises(libdqlitepy.Error, match="openssl pkcs12"):
        use_files(tmp_path, certificate, openssl("pkcs12 -export -nocerts -passout pass:", key))


@pytest.mark.parametrize("kind", KINDS)
def test_errors_of_the_library_show_no_key(pairs, kind):
    certificate, key = pairs[kind]
    other = pairs["ed25519" if kind == "ecdsa" else "ecdsa"][0]
    whole = [form(key) for form in TEXTS.values()]
    unreadable = [base64.b64encode(whole[2].encode()).decode(), key.encode().hex(), key[30:], key[:-30], whole[2][1:]]
    for given in whole + unreadable:
        for arguments in ((other, given), (given, certificate), (certificate, key, given)):
            with pytest.raises(libdqlitepy.Error) as error:
                libdqlitepy.set_tls(libdqlitepy.Tls(*arguments))
            assert_hidden(given, str(error.value))
        assert_hidden(given, repr(libdqlitepy.Tls(given, given)))
    for given in whole:
        with pytest.raises(libdqlitepy.Error) as error:
            libdqlitepy.connect(addresses=given, timeout=0.01)
        assert_hidden(given, str(error.value))


def test_the_path_of_a_missing_key_is_shown(pairs):
    path = "/nonexistent/kubernetes/secrets/dqlitepy/Production/cluster.key"
    with pytest.raises(libdqlitepy.Error, match=f"key {path}: No such file"):
        use(pairs["ecdsa"][0], path)


@pytest.mark.parametrize("form", [*TEXTS, *AGE_KEYS])
def test_the_program_shows_no_key(pairs, tmp_path, monkeypatch, form):
    given = AGE_KEYS.get(form) or TEXTS[form](pairs["ecdsa"][1])
    address, other = free_address(), pairs["rsa"][0]
    serve = ("serve", tmp_path / "node", "--address", address)
    marker = ("marker", tmp_path / "a.db", "--cluster", address, "--tls-cert=missing")
    attempts = [
        ({"DQLITEPY_TLS_CERT": other, "DQLITEPY_TLS_KEY": given}, ("status", address)),
        ({"DQLITEPY_RESTORE_IDENTITY": given}, ("serve", "--help")),
        ({"DQLITEPY_RESTORE_IDENTITY": given + "X"}, (*serve, "--restore-from", tmp_path)),
        ({"DQLITEPY_ID": given}, serve),
        ({}, ("status", address, f"--cert={other}", f"--key={given}")),
        ({}, ("status", address, "--cert=missing", "--key", given)),
        ({}, ("status", address, given)),
        ({}, ("backup", "verify", tmp_path, f"--identity={given}")),
        ({}, (*marker, f"--tls-key={given}")),
    ]
    for variables, arguments in attempts:
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            done = run(*arguments)
        assert_hidden(given, done.stdout + done.stderr)
