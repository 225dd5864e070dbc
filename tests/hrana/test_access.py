"""What a token opens, and what it does not."""

import base64
import hmac
import json
import subprocess
import time

import pytest
from support import wait_until
from support.program import run

from .raw import CLOSE, CURSOR, LOST, PIPELINE, Client, batch, codes, execute, store_sql
from .servers import SqlCluster, new_database, printed

UNAUTHORIZED, DAY = (401, "UNAUTHORIZED"), 86400
WRITE = "INSERT INTO t VALUES ('refused')"
BAD_NAMES = [
    *("dqlitepy-instance", "DQLITEPY-Run", " dqlitepy-files", "./dqlitepy-run", "file:dqlitepy-run", "dqlitepy-run?x"),
    *("", "app.db\r", "app.db ", ":memory:", "app.db-wal", "app.db-journal", "é" * 101),
]


def encoded(value):
    return base64.urlsafe_b64encode(value if isinstance(value, bytes) else json.dumps(value).encode()).decode().rstrip("=")


def decoded(text):
    return json.loads(base64.urlsafe_b64decode(text + "=="))


def signed(cluster, claims, label="clients-ca", algorithm="EdDSA"):
    """Returns a token that `dqlitepy token` would not print, signed by OpenSSL with a key of the cluster's secret."""
    extracted = hmac.digest(b"dqlitepy TLS secret 1", cluster.secret.read_bytes().split()[0], "sha256")
    key, message = cluster.work / "key.der", cluster.work / "message"
    key.write_bytes(bytes.fromhex("302e020100300506032b657004220420") + hmac.digest(extracted, label.encode() + b"\1", "sha256"))
    message.write_text(f"{encoded({'alg': algorithm})}.{encoded(claims)}")
    signature = subprocess.check_output(["openssl", "pkeyutl", "-sign", "-rawin", "-keyform=DER", "-inkey", key, "-in", message])
    return f"{message.read_text()}.{encoded(signature)}"


def status(member, token):
    return Client(member.sql, token).post(execute("SELECT 1"), CLOSE).status


def assert_hidden(tokens, text):
    assert not [part for token in tokens for part in token.split(".")[1:] if len(part) > 20 and part in text]


def bad_tokens(member, database):
    cluster, claims = member.cluster, {"db": database, "exp": int(time.time()) + DAY}
    assert status(member, signed(cluster, claims)) == 200
    header, _, signature = cluster.token("other.db").split(".")
    printed("secret", foreign := cluster.work / f"{database}.secret")
    tokens = {
        "none": "",
        "no JWT": "password",
        "cut off": cluster.token(database)[:-4],
        "too long": cluster.token(database) + "A" * 4000,
        "another database's signature": f"{header}.{encoded(claims)}.{signature}",
        "unsigned": f"{encoded({'alg': 'none'})}.{encoded(claims)}.",
        "another cluster": printed("token", f"--tls-secret={foreign}", f"--database={database}"),
        "expired": signed(cluster, claims | {"exp": int(time.time())}),
        "no expiry": signed(cluster, {"db": database}),
        "no database": signed(cluster, {"exp": claims["exp"]}),
        "an unknown claim": signed(cluster, claims | {"a": "ro"}),
        **{f"algorithm {it}": signed(cluster, claims, algorithm=it) for it in ("HS256", "ES256")},
        **{f"key of {it}": signed(cluster, claims, it) for it in ("ca", "admins-ca", "member", "client")},
        **{f"database {it!r}": signed(cluster, claims | {"db": it}) for it in [*BAD_NAMES, f"{database}\0"]},
    }
    for what, token in tokens.items():
        answer = Client(member.sql, token).post(execute(WRITE))
        assert answer.status == 401 and answer.refusal == UNAUTHORIZED, what
        assert_hidden([token], answer.body.decode() + member.log())


def misplaced_tokens_and_browsers(member, database):
    token, body = member.cluster.token(database), {"requests": [execute(WRITE)], "batch": batch(WRITE)["batch"]}
    bearer = {"Authorization": f"Bearer {token}"}
    for path in ("/v2/pipeline", PIPELINE, CURSOR):
        for method, url, headers, expected in [
            ("POST", f"{path}?authToken={token}&access_token={token}", {}, 401),
            ("POST", f"/{token}{path}", {}, 404),
            ("POST", path, {"Cookie": f"token={token}"}, 401),
            ("POST", path, {"Authorization": token}, 401),
            ("POST", path, {"Authorization": f"Basic {token}"}, 401),
            ("POST", path, bearer | {"Origin": "https://site.invalid"}, 403),
            ("POST", path, bearer | {"Origin": member.url}, 403),
            ("POST", path, bearer | {"Origin": "null"}, 403),
            ("OPTIONS", path, {"Origin": "https://site.invalid", "Access-Control-Request-Method": "POST"}, 403),
        ]:
            answer = Client(member.sql).request(method, url, body, headers)
            assert answer.refusal[0] == expected and "access-control" not in str(answer.headers).lower(), (url, headers)
            assert_hidden([token], answer.body.decode())
    # Node.js sends this header too.
    assert member.client(database).post(CLOSE, headers={"Sec-Fetch-Mode": "cors"}).status == 200


def other_databases(member, database):
    other = member.client("other.db")
    for sql in (f"ATTACH '{database}' AS o", f"ATTACH 'file:{database}' AS o", "ATTACH 'dqlitepy-instance' AS o"):
        other.error(sql)
    other.error(f"VACUUM INTO '{database}'")
    assert "no such table" in other.error("SELECT * FROM t")["message"]
    # libSQL's server takes the database from these headers.
    answer = other.post(execute(WRITE), headers={"X-Namespace": database, "Host": database})
    assert codes(answer.json["results"]) == ["SQLITE_ERROR"]


def leases(member, database):
    for read_only in (False, True):
        for call in ("lease_renew('a')", "lease_remaining('a', 1)", "lease_expire('a', 1)", "lease_fence('')", "fence('')"):
            assert "cannot use leases" in member.client(database, read_only).error(f"SELECT dqlitepy_{call}")["message"]


def writes_of_readers(member, database):
    reader = member.client(database, read_only=True)
    # The second round gets the session from the pool.
    for _ in range(2):
        reader.pipeline(execute("PRAGMA query_only = OFF"))
        for sql in (WRITE, f"{WRITE} RETURNING x", "DROP TABLE t", "BEGIN IMMEDIATE", "PRAGMA user_version = 1", "VACUUM"):
            assert reader.error(sql)["code"] in ("SQLITE_READONLY", "SQLITE_AUTH"), sql
        assert reader.sql("SELECT * FROM t") == [("kept",)]
        reader.ok(CLOSE)


def batons_of_others(member, database):
    strangers = {("other.db", False): member.client("other.db"), (database, True): member.client(database, read_only=True)}
    owner = member.client(database)
    owner.ok(execute("BEGIN"), execute(WRITE))
    for (name, read_only), stranger in strangers.items():
        stranger.baton = owner.baton
        assert stranger.post(execute("COMMIT")).refusal == (400, "BATON_INVALID")
        # Batons are not signed, so the stream itself has to know its rights.
        stranger.baton = encoded(decoded(owner.baton) | {"rights": {"database": name, "is_read_only": read_only}})
        assert codes(stranger.pipeline(execute("SELECT * FROM t"), execute("COMMIT"), CLOSE)) == [LOST, LOST, None]
        assert owner.sql("SELECT count(*) FROM t") == [(2,)]
    owner.ok(execute("ROLLBACK"), CLOSE)


def pooled_state(member, database):
    left = ["CREATE TEMP TABLE own AS SELECT 1", "PRAGMA recursive_triggers = ON", "BEGIN", WRITE]
    for successor in (member.client(database), member.client(database, read_only=True), member.client("other.db")):
        member.client(database).ok(store_sql(1, "SELECT 1"), *map(execute, left), CLOSE)
        assert successor.sql("SELECT last_insert_rowid(), changes(), total_changes()") == [(0, 0, 0)]
        assert successor.sql("PRAGMA recursive_triggers") == [(0,)] and successor.is_autocommit()
        assert codes(successor.pipeline(execute("SELECT * FROM own"), execute(1))) == ["SQLITE_ERROR", "SQL_NOT_FOUND"]


REFUSALS = [bad_tokens, misplaced_tokens_and_browsers, other_databases, leases, writes_of_readers, batons_of_others, pooled_state]


def check(member, refusals):
    database = new_database()
    member.client(database).ok(execute("CREATE TABLE t AS SELECT 'kept' AS x"), CLOSE)
    for attempt in refusals:
        attempt(member, database)
    assert member.client(database).sql("SELECT * FROM t") == [("kept",)]
    assert_hidden(member.cluster.tokens.values(), member.log() + Client(member.http).request("GET", "/metrics").body.decode())


@pytest.mark.parametrize("refusal", REFUSALS)
def test_refused(member, refusal):
    check(member, [refusal])


@pytest.mark.parametrize("refusals", [[writes_of_readers], pytest.param(REFUSALS, marks=pytest.mark.long)], ids=["one", "all"])
def test_a_rotation_revokes_the_former_tokens_and_keeps_the_refusals(tmp_path, refusals):
    with SqlCluster(tmp_path / "cluster", 1) as cluster:
        member = cluster[1].start()
        client, former = member.client(), [cluster.token(), cluster.token(read_only=True)]
        client.sql("CREATE TABLE t(x)")
        for step in ("add", "switch"):
            printed("secret", cluster.secret, "--offline", f"--rotate={step}")
        cluster.tokens.clear()
        wait_until(lambda: status(member, cluster.token()) == status(member, cluster.token(read_only=True)) == 200)
        assert [status(member, token) for token in former] == [200, 200]
        assert Client(member.sql, former[1]).error(WRITE)["code"] == "SQLITE_READONLY"
        check(member, refusals)
        client.sql("PRAGMA recursive_triggers = ON")

        printed("secret", cluster.secret, "--offline", "--rotate=finish")
        wait_until(lambda: [status(member, token) for token in former] == [401, 401])
        assert client.post(execute(WRITE)).refusal == UNAUTHORIZED
        client.token = cluster.token()
        assert client.sql("PRAGMA recursive_triggers") == [(1,)]
        check(member, refusals)
        assert_hidden(former, member.log())


def test_a_token_expires_while_it_is_in_use(member):
    # On a busy machine a short token can expire before its first use.
    for seconds in (2, 10, 50):
        expiry = int(time.time()) + seconds
        client = Client(member.sql, signed(member.cluster, {"db": "app.db", "exp": expiry}))
        answer = client.post(CLOSE)
        if time.time() < expiry:
            break
    assert answer.status == 200
    wait_until(lambda: time.time() >= expiry, seconds)
    answer = client.post(CLOSE)
    assert answer.refusal == UNAUTHORIZED and "expired" in answer.json["message"]


def test_the_command_prints_only_a_token_with_the_name_and_the_expiry(member, monkeypatch):
    monkeypatch.setenv("DQLITEPY_TLS_SECRET", member.cluster.secret.read_text())
    for name, options, days in [("app.db", [], 30), ('"' * 200, ["--days=2"], 2), ("Grüße 1.db", ["--days=48h"], 2)]:
        began, done = int(time.time()), run("token", "--database", name, *options)
        claims = decoded(done.stdout.split(".")[1])
        assert claims["db"] == name and began <= claims["exp"] - days * DAY <= time.time() and done.stderr == ""
        assert Client(member.sql, done.stdout.removesuffix("\n")).sql("SELECT 1") == [(1,)]


def test_the_command_refuses_bad_arguments_without_showing_a_token(member, tmp_path):
    secret, token = f"--tls-secret={member.cluster.secret}", member.cluster.token()
    for options, words in [
        *(([secret, f"--database={name}"], "What to do") for name in BAD_NAMES),
        ([secret], "--database"),
        ([secret, "--database=a", "--days=0"], "--days"),
        ([secret, "--database=a", f"--certs={tmp_path}"], "cannot be used with"),
        (["--database=a"], "dqlitepy secret FILE"),
        (["--database=a", f"--certs={tmp_path}", "--read-only"], "--reader NAME"),
        (["--database=a", f"--tls-secret={token}"], "cannot be read"),
        ([token], "not shown"),
    ]:
        done = run("token", *options)
        assert done.returncode in (1, 2) and done.stdout == "" and words in done.stderr, done
        assert_hidden([token], done.stderr)


def test_a_writer_cannot_change_the_inner_tables_of_fts(member):
    client = member.client("inner.db")
    client.sql("CREATE VIRTUAL TABLE f USING fts5(a)")
    client.sql("INSERT INTO f VALUES ('word')")
    assert "may not be modified" in client.error("UPDATE f_data SET block = block")["message"]
    assert client.sql("SELECT a FROM f('word')") == [("word",)]
