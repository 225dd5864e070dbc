"""Names of stores, and object stores that fail, lie, or need checksums, proxies and renewed keys."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from email.utils import formatdate
from pathlib import Path

import pytest
from mock_store import Answer, MockStore, Request, as_json, error
from stores import KEYS, fails, ok, rfc3339, sql
from support import PROGRAM, free_address, host_and_port, wait_until
from support.harness import Cluster
from support.program import run

pytestmark = pytest.mark.usefixtures("isolated")

STORE = "s3://backups/db"
PAGE = Answer(200, b"<html><body>Welcome</body></html>", {"Content-Type": "text/html", "ETag": '"1"'})


@pytest.fixture(scope="module")
def source(alone: Cluster) -> str:
    """The address of a cluster with one database."""
    sql(alone, "CREATE TABLE t(a); INSERT INTO t VALUES (randomblob(300000))")
    return alone.list


@pytest.fixture
def mock(isolated: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[MockStore]:
    """A store that works, and the variables that lead to it."""
    with MockStore() as server:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": server.url}.items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture
def keyless(mock: MockStore, monkeypatch: pytest.MonkeyPatch) -> MockStore:
    """The same without keys in the environment."""
    for name in KEYS:
        monkeypatch.delenv(name)
    return mock


def round_trip(source: str, store: str = STORE) -> None:
    ok("backup", source, store, "--database", "app.db")
    Path("copy.db").unlink(missing_ok=True)
    ok("restore", store, "--output", "copy.db")
    assert Path("copy.db").stat().st_size > 300000


def signers(mock: MockStore) -> set[str]:
    """The ids of the keys that have signed requests to S3."""
    headers = [request.headers["Authorization"] or "" for request in mock.requests]
    return {header.split("Credential=")[1].split("/")[0] for header in headers if "/s3/aws4_request" in header}


@pytest.mark.parametrize("name", ["s3:bucket/prefix", "s3:/bucket/prefix", "S3//bucket", "gs:b", "~other/x", "$HOME/x"])
def test_a_mistyped_name_is_refused_unless_its_folder_exists(source: str, name: str) -> None:
    assert "is no store" in fails("backup", source, name)
    assert os.listdir() == []
    ok("backup", source, f"./{name}")
    done = run("restore", name, "--output", "copy.db", "--database", "app.db")
    assert (done.returncode, "is a folder below" in done.stderr) == (0, True)


def test_a_tilde_means_the_home_directory(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", f"{os.getcwd()}/home")
    round_trip(source, "~/backups")
    assert sorted(os.listdir()) == ["copy.db", "home"]


@pytest.mark.parametrize("page", [PAGE, replace(PAGE, headers={"ETag": '"1"'})], ids=["html", "untyped"])
def test_a_web_server_is_no_store(source: str, mock: MockStore, page: Answer) -> None:
    mock.override = lambda _: page
    assert "not that of an object store" in fails("backup", source, STORE)
    assert "not that of an object store" in fails("serve", "node", "--address", free_address(), "--restore-from", STORE)


@pytest.mark.parametrize("fault", ["web page", "drops all", "drops later ones", "truncates", "alters"])
def test_an_upload_that_is_not_kept_is_an_error(source: str, mock: MockStore, fault: str) -> None:
    def override(request: Request) -> Answer | None:
        if request.method != "PUT" or (fault == "drops later ones" and not any(mock.objects.values())):
            return None
        if fault in ("truncates", "alters"):
            return mock.serve(replace(request, body=request.body[:-1] if fault == "truncates" else request.body[::-1]))
        return PAGE if fault == "web page" else Answer(headers={"ETag": '"1"'})

    mock.override = override
    assert ("object store" if fault == "web page" else "does not keep them") in fails("backup", source, STORE)


@pytest.mark.parametrize("fault", ["cut", "RequestTimeout", "InternalError"])
def test_each_kind_of_request_is_repeated_after_a_temporary_failure(source: str, mock: MockStore, fault: str) -> None:
    seen: Counter[tuple[str, bool]] = Counter()

    def override(request: Request) -> Answer | None:
        kind = request.method, request.is_listing
        is_download = request.method == "GET" and not request.is_listing
        # An answer to HEAD has no body, and one with status 200 to GET is the object itself.
        if request.method == "HEAD" or (fault == "InternalError" and is_download):
            return None
        seen[kind] += 1
        if fault == "cut":
            # Every download of a whole object breaks, so only one that continues can succeed.
            answer = mock.serve(request)
            return replace(answer, is_cut=seen[kind] == 1 or (is_download and answer.status == 200))
        return error(400 if fault == "RequestTimeout" else 200, fault) if seen[kind] == 1 else None

    mock.override = override
    round_trip(source)


def test_a_store_may_ask_to_slow_down_for_seconds(source: str, mock: MockStore, monkeypatch: pytest.MonkeyPatch) -> None:
    # The pauses before the sixth attempt add up to more than 2 s.
    mock.override = lambda _: error(503, "SlowDown") if len(mock.requests) <= 5 else None
    round_trip(source)
    mock.requests.clear()
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "2")
    assert "SlowDown" in fails("backup", "--list", STORE)
    assert len(mock.requests) == 2


@pytest.mark.long
@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n<"])
def test_a_store_that_falls_silent_gives_an_error(mock: MockStore, sent: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        variables = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.getsockname()[1]}", "AWS_MAX_ATTEMPTS": "1"}
        words = [str(PROGRAM), "backup", "--list", STORE]
        with (
            subprocess.Popen(words, env=os.environ | variables, stderr=subprocess.PIPE, text=True) as process,
            server.accept()[0] as connection,
        ):
            connection.recv(65536)
            connection.sendall(sent)
            assert "timeout" in process.communicate(timeout=120)[1]
            assert process.returncode == 1


def test_a_bucket_with_object_lock_gets_checksums_also_for_parts(node: Cluster, mock: MockStore) -> None:
    completions = []

    def override(request: Request) -> Answer | None:
        checksum = base64.b64encode(hashlib.sha256(request.body).digest()).decode()
        if request.method == "PUT" and request.headers["x-amz-checksum-sha256"] != checksum:
            return error(400, "InvalidRequest", "a checksum is required with Object Lock")
        if request.method == "POST" and "uploadId" in request.query:
            completions.append(request)
            return error(200, "InternalError") if len(completions) == 1 else None
        return None

    mock.override = override
    sql(node, "CREATE TABLE t AS SELECT randomblob(17000000)")
    round_trip(node.list)
    assert len(completions) == 2


@pytest.mark.parametrize(
    ("variables", "is_proxied"),
    [
        ({"HTTP_PROXY": ""}, True),
        ({"ALL_PROXY": ""}, True),
        ({"HTTPS_PROXY": ""}, False),
        ({"http_proxy": "", "NO_PROXY": "example.test, 127.0.0.1"}, False),
        ({"http_proxy": "", "no_proxy": "127.0.0.0/8"}, False),
        ({"http_proxy": "", "no_proxy": "127.1.0.0/16"}, True),
    ],
)
def test_proxies(mock: MockStore, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], is_proxied: bool) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value or mock.url)
    assert "there is no backup" in fails("restore", STORE, "--output", "x")
    assert bool(mock.tunnels) == is_proxied


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "SSL_CERT_FILE"])
def test_a_private_authority_is_trusted_when_named(mock: MockStore, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    ok("certs", "certs", "127.0.0.1")
    folder = next(Path("certs").glob("*/cluster.key")).parent
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "cluster.crt", folder / "cluster.key")
    with MockStore(context) as secure:
        monkeypatch.setenv("AWS_ENDPOINT_URL", secure.url)
        assert "certificate" in fails("restore", STORE, "--output", "x")
        monkeypatch.setenv(variable, str(folder / "cluster.crt"))
        assert "there is no backup" in fails("restore", STORE, "--output", "x")


@pytest.mark.parametrize(
    ("names", "is_accepted"),
    [
        ("/CN=store -addext subjectAltName=IP:127.0.0.1", True),
        ("/CN=127.0.0.1", True),
        ("/CN=other", False),
        ("/CN=127.0.0.1 -addext subjectAltName=DNS:other", False),
    ],
)
def test_a_self_signed_certificate_is_trusted_for_its_names(source, mock, monkeypatch, names, is_accepted):
    for name in ("store", "stranger"):
        words = f"openssl req -x509 -newkey ed25519 -nodes -keyout {name}.key -out {name}.crt -subj {names}"
        subprocess.run(words.split(), capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("store.crt", "store.key")
    with MockStore(context) as secure:
        monkeypatch.setenv("AWS_ENDPOINT_URL", secure.url)
        monkeypatch.setenv("AWS_CA_BUNDLE", "stranger.crt")
        assert "invalid peer certificate" in fails("backup", "--list", STORE)
        monkeypatch.setenv("AWS_CA_BUNDLE", "store.crt")
        if is_accepted:
            round_trip(source)
        else:
            assert "invalid peer certificate" in fails("backup", "--list", STORE)


@pytest.mark.parametrize("prefix", ["db?region=x", "db # nightly", "${APP}", "db "])
def test_a_mistaken_prefix_is_refused_unless_it_has_backups(source, mock, prefix):
    assert "is no store" in fails("backup", source, f"s3://backups/{prefix}")
    assert mock.objects == {}
    ok("backup", source, STORE)
    mock.objects = {prefix + key.removeprefix("db"): content for key, content in mock.objects.items()}
    ok("restore", f"s3://backups/{prefix}", "--output", "copy.db")


def test_a_profile_with_quotes_services_and_virtual_hosts(keyless, monkeypatch):
    # The mock is its own proxy, so no name is resolved.
    for name, value in {"AWS_CONFIG_FILE": "~/config", "AWS_PROFILE": '"my app"', "ALL_PROXY": keyless.url}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    host = f"localhost:{keyless.server_port}"
    Path("config").write_text(
        f'\ufeff[profile "my app"]\naws_access_key_id: id\naws_secret_access_key = hidden\nendpoint_url = {keyless.url}\n'
        f"services = own\ns3 =\n  addressing_style = virtual\n[services own]\ns3 =\n  endpoint_url = http://{host}\n",
        newline="\r\n",
    )
    for style, expected in [("", (f"backups.{host}", "/")), ("path", (host, "/backups"))]:
        monkeypatch.setenv("AWS_S3_ADDRESSING_STYLE", style)
        keyless.requests.clear()
        assert "there is no backup" in fails("restore", STORE, "--output", "x")
        assert {(it.headers["Host"], it.path) for it in keyless.requests if it.is_listing} == {expected}


def test_the_backups_own_keys_are_not_mixed_with_the_programs(mock, monkeypatch):
    monkeypatch.setenv("AWS_SESSION_TOKEN", "of the program")
    monkeypatch.setenv("DQLITEPY_BACKUP_AWS_ACCESS_KEY_ID", '"own"')
    assert "only one of" in fails("backup", "--list", STORE)
    monkeypatch.setenv("DQLITEPY_BACKUP_AWS_SECRET_ACCESS_KEY", "hidden")
    assert "there is no backup" in fails("restore", STORE, "--output", "x")
    assert signers(mock) == {"own"} and not any(it.headers["x-amz-security-token"] for it in mock.requests)


@pytest.mark.long
def test_a_credential_process_that_hangs_is_ended(keyless):
    Path(".aws").mkdir()
    Path(".aws/config").write_text("[default]\ncredential_process = sleep 100\n")
    assert "has not ended within" in run("backup", "--list", STORE, timeout=90).stderr


def role_keys(name: str, seconds: float = 3600) -> dict[str, str]:
    return {"AccessKeyId": name, "SecretAccessKey": "hidden", "Expiration": rfc3339(time.time() + seconds)}


def sts_answer(name: str, seconds: float = 3600) -> Answer:
    fields = "".join(f"<{key}>{value}</{key}>" for key, value in {**role_keys(name, seconds), "SessionToken": "hidden"}.items())
    return Answer(body=f"<Response><Credentials>{fields}</Credentials></Response>".encode())


@pytest.mark.parametrize("profile", ["default", "plain", "process", "role"])
def test_keys_of_a_profile(keyless: MockStore, monkeypatch: pytest.MonkeyPatch, profile: str) -> None:
    def override(request: Request) -> Answer | None:
        if request.method != "POST":
            return None
        is_signed = "Credential=plain/" in request.headers["Authorization"] and "/sts/" in request.headers["Authorization"]
        return sts_answer(request.form["RoleArn"]) if is_signed else error(403, "AccessDenied")

    keyless.override = override
    Path(".aws").mkdir()
    Path("issued keys").write_text(json.dumps(role_keys("process")))
    secret = "aws_secret_access_key = hidden"
    Path(".aws/credentials").write_text(
        f"[default]\naws_access_key_id=default\n{secret}\n[plain]\naws_access_key_id=plain\n{secret}"
    )
    Path(".aws/config").write_text(
        "[profile plain]\nregion = north\ns3 =\n  region = nested\n# a comment\n"
        "[profile process]\ncredential_process = cat 'issued keys'\n"
        "[profile role]\nrole_arn = role\nsource_profile = plain\n"
    )
    if profile != "default":
        monkeypatch.setenv("AWS_PROFILE", profile)
    assert "there is no backup" in fails("restore", STORE, "--output", "x")
    assert signers(keyless) == {profile}
    assert ("/north/" in keyless.requests[-1].headers["Authorization"]) == (profile == "plain")
    monkeypatch.setenv("AWS_PROFILE", "mistyped")
    assert "no AWS profile mistyped" in fails("restore", STORE, "--output", "x")


@pytest.mark.parametrize("kind", ["web identity", "container"])
def test_keys_of_a_pod_are_renewed_with_its_current_token(
    node: Cluster, keyless: MockStore, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    def override(request: Request) -> Answer | None:
        if request.path == "/keys":
            return as_json(**role_keys(request.headers["Authorization"], 1), Token="hidden")
        if request.path == "/":
            return sts_answer(request.form["WebIdentityToken"], 1)
        return None if request.headers["x-amz-security-token"] == "hidden" else error(403, "AccessDenied")

    keyless.override = override
    variables = {
        "web identity": {"AWS_WEB_IDENTITY_TOKEN_FILE": "token", "AWS_ROLE_ARN": "role"},
        "container": {
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "token",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{keyless.url}/keys",
        },
    }
    Path("token").write_text("first\n")
    sql(node, "CREATE TABLE t(a)")
    with subprocess.Popen([PROGRAM, "backup", node.list, STORE, "--follow"], env=os.environ | variables[kind]) as follower:
        try:
            wait_until(lambda: any(".lz4" in key for key in list(keyless.objects)), what="a backup")
            Path("next").write_text("second")
            Path("next").rename("token")
            wait_until(lambda: sql(node, "INSERT INTO t VALUES (1)") or "second" in signers(keyless), what="new keys")
        finally:
            follower.terminate()
    assert (follower.returncode, signers(keyless)) == (0, {"first", "second"})


@pytest.mark.parametrize("store", [STORE, "gs://backups", "az://backups"])
def test_missing_keys_are_reported_before_any_request(keyless: MockStore, monkeypatch: pytest.MonkeyPatch, store: str) -> None:
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT", "account")
    for name in ("AZURE_STORAGE_ENDPOINT", "GOOGLE_BASE_URL"):
        monkeypatch.setenv(name, keyless.url)
    # `serve` opens its stores before it looks at anything else, and an empty address ends it before their first use.
    assert "there are no keys" in fails("serve", "node", "--address", "", "--backup", store)
    assert keyless.requests == []


def test_no_message_contains_a_secret(keyless: MockStore, monkeypatch: pytest.MonkeyPatch) -> None:
    keyless.override = lambda request: error(403, "Denied", f"{request.query} {request.body!r} {request.headers.values()}"[-280:])
    Path("token").write_text("hidden+token")
    Path("google").write_text(json.dumps({"type": "service_account", "client_email": "a", "private_key": "hidden"}))
    azure = {"AZURE_STORAGE_ACCOUNT": "account", "AZURE_STORAGE_ENDPOINT": keyless.url, "AZURE_AUTHORITY_HOST": keyless.url}
    for store, variables, expected in [
        (STORE, {**KEYS, "AWS_SESSION_TOKEN": "hidden"}, "Denied"),
        (STORE, {**KEYS, "AWS_SESSION_TOKEN": "hidden\nline"}, "invalid characters"),
        (STORE, {"AWS_WEB_IDENTITY_TOKEN_FILE": "token", "AWS_ROLE_ARN": "role"}, "Denied"),
        (STORE, {**KEYS, "AWS_ENDPOINT_URL": keyless.url.replace("//", "//user:hidden@")}, "does not have the form"),
        (STORE, {**KEYS, "HTTP_PROXY": "nothing://user:hidden@127.0.0.1"}, "does not have the form"),
        ("s3://user:hidden@backups/db", KEYS, "does not have the form"),
        ("gs://backups", {"GOOGLE_APPLICATION_CREDENTIALS": "google", "GOOGLE_BASE_URL": keyless.url}, "not the key file"),
        ("az://backups/db?sv=1&sig=hidden", {**azure, "AZURE_STORAGE_SAS_TOKEN": "sv=1&sig=a"}, "remove the query"),
        ("gs://backups/db?hidden", {"GOOGLE_APPLICATION_CREDENTIALS": "google", "GOOGLE_BASE_URL": keyless.url}, "the query"),
        ("az://backups", {**azure, "AZURE_STORAGE_SAS_TOKEN": "sv=1&sig=hidden%2B"}, "Denied"),
        ("az://backups", {**azure, "AZURE_STORAGE_KEY": "hidden!"}, "not Base64"),
        ("az://backups", {**azure, "AZURE_CLIENT_ID": "c", "AZURE_TENANT_ID": "t", "AZURE_CLIENT_SECRET": "hidden"}, "Denied"),
    ]:
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            message = fails("backup", "--list", store)
        assert expected in message and "hidden" not in message and KEYS["AWS_SECRET_ACCESS_KEY"] not in message, message


def test_google_gets_the_token_of_a_service_account(source: str, keyless: MockStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def openssl(*arguments: str, data: bytes = b"") -> bytes:
        return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout

    def override(request: Request) -> Answer | None:
        if request.path != "/token":
            return None if request.headers["Authorization"] == "Bearer issued" else error(401, "Unauthorized")
        message, signature = request.form["assertion"].rsplit(".", 1)
        is_signed = base64.urlsafe_b64decode(signature + "==") == openssl(
            "dgst", "-sha256", "-sign", "key", data=message.encode()
        )
        return as_json(access_token="issued", expires_in=3600) if is_signed else error(400, "invalid_grant")

    keyless.override = override
    Path("key").write_bytes(openssl("genpkey", "-algorithm", "RSA"))
    account = {"client_email": "a@example.test", "private_key": Path("key").read_text(), "token_uri": f"{keyless.url}/token"}
    Path("account").write_text(json.dumps({"type": "service_account", **account}))
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", "account")
    monkeypatch.setenv("GOOGLE_BASE_URL", keyless.url)
    round_trip(source, "gs://backups/db")


@pytest.mark.long
def test_azure_with_its_emulator(node: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    if not shutil.which("azurite-blob"):
        pytest.skip("Azurite is missing; `npm install --global azurite` installs it")
    address, secret = free_address(), b"protects nothing"
    key, (host, port) = base64.b64encode(secret).decode(), host_and_port(address)

    def create_container() -> bool:
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        lines = [
            "PUT",
            *[""] * 11,
            *(f"{name}:{value}" for name, value in headers.items()),
            "/test/test/backups",
            "restype:container",
        ]
        signature = base64.b64encode(hmac.digest(secret, "\n".join(lines).encode(), "sha256")).decode()
        headers["Authorization"] = f"SharedKey test:{signature}"
        request = urllib.request.Request(f"http://{address}/test/backups?restype=container", headers=headers, method="PUT")
        try:
            urllib.request.urlopen(request, timeout=30).close()
        except OSError:
            return False
        return True

    monkeypatch.setenv("AZURITE_ACCOUNTS", f"test:{key}")
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT", "test")
    monkeypatch.setenv("AZURE_STORAGE_KEY", key)
    monkeypatch.setenv("AZURE_STORAGE_ENDPOINT", f"http://{address}/test")
    options = ["--blobHost", host, "--blobPort", str(port), "--inMemoryPersistence", "--disableTelemetry", "--silent"]
    with subprocess.Popen(["azurite-blob", *options]) as emulator:
        try:
            wait_until(create_container, 30, "the start of Azurite")
            assert "ContainerNotFound" in fails("backup", "--list", "az://missing")
            store = "az://backups/a prefix+ü"
            sql(node, "CREATE TABLE t AS SELECT randomblob(17000000)")
            round_trip(node.list, store)
            sql(node, "DROP TABLE t; VACUUM; CREATE TABLE t(a)")

            def has_deleted_the_first_backup() -> bool:
                ok("backup", node.list, store, "--keep", "1s")
                histories = json.loads(ok("backup", "--list", "--json", store))["databases"][0]["histories"]
                return first not in histories

            first = json.loads(ok("backup", "--list", "--json", store))["databases"][0]["histories"][0]
            wait_until(has_deleted_the_first_backup, what="the deletion of the first backup")
            ok("backup", "--verify", store)
        finally:
            emulator.kill()


def test_a_node_needs_no_writable_folder_but_its_own(node: Cluster, mock: MockStore, tmp_path: Path) -> None:
    """Like the pod of packaging/container, which has a read-only root."""
    sql(node, "CREATE TABLE t AS SELECT randomblob(2000000) AS a")
    ok("backup", node.list, STORE)
    Path("volume").mkdir()
    mounts = f'mount --bind "{tmp_path}/volume" "{tmp_path}/volume" && mount --rbind /tmp /tmp && mount -o remount,bind,ro /tmp'
    confined = ["unshare", "-rm", "sh", "-c", f'{mounts} && cd / && exec env -u TMPDIR "$@"', "sh"]
    if subprocess.run([*confined, sys.executable, "-c", ""], check=False).returncode != 0:
        pytest.skip("needs mounts")
    address = free_address()
    options = ["--address", address, "--restore-from", STORE, "--backup", "s3://backups/new"]
    with subprocess.Popen([*confined, PROGRAM, "serve", tmp_path / "volume/node", *options]) as pod:
        try:

            def has_backup() -> bool:
                assert pod.poll() is None
                return any(key.startswith("new/") and len(data) > 2000000 for key, data in list(mock.objects.items()))

            wait_until(has_backup, 30, "a backup of the restored database")
        finally:
            pod.terminate()
    assert not list(Path("volume/node").glob(".dqlitepy-*"))
