"""The arguments of Node reach the library through dqlitepy_node_set_option."""

import enum
import inspect
import re

import pytest
from support import ROOT, free_address

import libdqlitepy as db
from libdqlitepy._library import lib

SUPERSEDED = re.compile(
    r"node_set_(voters|standbys|failure_domain|bootstrap|cluster_id|snapshot_params|block_size|caller_threads|memory_limit"
    r"|storage|reader_extensions|tls_plain)\b"
)
# Arguments whose name and value are those of their setting.
PLAIN = {
    "auto_recovery": False,
    "busy_timeout_ms": 0,
    "snapshot_compression": False,
    "network_latency_ms": 150,
    "voters": 5,
    "standbys": 0,
    "failure_domain": 2**64 - 1,
    "weight": 9,
    "cluster_id": "1" * 32,
    "tls_plain": True,
    "start_timeout_ms": 1,
    "stop_timeout_ms": 2,
    "storage": "file",
    "idle_transaction_timeout_ms": 3,
    "slow_statement_ms": 4,
    "preferred_leader": True,
    "sticky_leader": True,
    "reader_extensions": True,
}
CONVERTED = [
    ("bind_address", "127.0.0.1:0", "bind", "127.0.0.1:0"),
    ("bootstrap", db.BOOTSTRAP_AUTO, "bootstrap", "unanimous"),
    ("bootstrap", db.BOOTSTRAP_NEVER, "bootstrap", "never"),
    ("bootstrap", db.BOOTSTRAP_FORCE, "bootstrap", "force"),
    ("bootstrap", db.BOOTSTRAP_UNANIMOUS, "bootstrap", "unanimous"),
    ("memory_limit", 0, "memory_limit_mb", "0"),
    ("memory_limit", 1 << 30, "memory_limit_mb", "1024"),
    ("memory_limit", 2**64 - 1, "memory_limit_mb", f"{2**64 - 1}B"),
    ("auto_recovery", 2, "auto_recovery", "True"),
    ("weight", True, "weight", "1"),
    ("voters", enum.IntEnum("Count", {"FIVE": 5}).FIVE, "voters", "5"),
]


def test_no_package_calls_a_superseded_setter():
    sources = [*ROOT.glob("bindings/python/libdqlitepy*/**/*.py"), *ROOT.glob("bindings/rust/src/*.rs")]
    assert {"node.py", "node_options.rs"} <= {it.name for it in sources}
    assert [(it.name, setter) for it in sources for setter in SUPERSEDED.findall(it.read_text())] == []


def test_each_argument_becomes_its_setting(tmp_path, monkeypatch):
    sent, set_option, address = {}, lib.dqlitepy_node_set_option, free_address()

    def record(handle, key, value):
        sent[key.decode()] = value.decode()
        return set_option(handle, key, value)

    def settings(**arguments):
        sent.clear()
        db.Node(address, tmp_path, **arguments).close()
        return dict(sent)

    monkeypatch.setattr(lib, "dqlitepy_node_set_option", record)
    defaults = settings()
    assert defaults == {"require_tls": "auto", "preferred_leader": "False", "sticky_leader": "False"}
    cases = [*((name, value, name, str(value)) for name, value in PLAIN.items()), *CONVERTED]
    for name, value, key, written in cases:
        assert settings(**{name: value}) == defaults | {key: written}
    assert settings(voters=5, settings={"voters": 7})["voters"] == "7"

    others = set(inspect.signature(db.Node).parameters) - {name for name, *_ in cases}
    with_own_function = {"address", "data_dir", "node_id", "cluster", "tls", "timeout_ms", "extensions", "shared"}
    assert others == with_own_function | {"replay", "replay_limit", "settings"}


def test_a_memory_limit_is_exact_to_the_byte(tmp_path):
    with db.Node(free_address(), tmp_path, memory_limit=123_456_789) as node:
        assert node.metrics()["dqlitepy_node_memory_limit_bytes"]["samples"][0]["value"] == 123_456_789


def test_the_error_names_a_wrong_argument(tmp_path):
    address = free_address()
    for name, values in {
        "voters": [0, -1, 2**32, 3.0, "3"],
        "failure_domain": [-1, 2**64],
        "timeout_ms": [-1, 2**32],
        "bootstrap": [-1, 4, "never"],
        "tls_plain": [-1, "no"],
        "reader_extensions": ["no"],
        "preferred_leader": ["no"],
        "sticky_leader": ["no"],
        "shared": [1.0],
        "node_id": [-1, 2**64 + 5, "3"],
        "storage": ["auto", 2],
        "memory_limit": [1, -1, 2**64, 1e9],
        "cluster_id": ["", "1\0"],
        "bind_address": [""],
    }.items():
        for value in values:
            with pytest.raises(db.ProgrammingError, match=name.replace("_", ".")):
                db.Node(address, tmp_path, **{name: value})
    for value in "B", "-1B", "256MB", "1.5B", f"{2**64}B":
        with pytest.raises(db.ProgrammingError, match=f'memory_limit_mb is "{value}"'):
            db.Node(address, tmp_path, settings={"memory_limit_mb": value})


def test_a_refusal_of_the_rule_for_access_is_not_ignored(tmp_path, monkeypatch):
    set_option = lib.dqlitepy_node_set_option
    monkeypatch.setattr(lib, "dqlitepy_node_set_option", lambda node, key, it: set_option(node, key, it.replace(b"auto", b"?")))
    with pytest.raises(db.ProgrammingError, match="require_tls"):
        db.Node(free_address(), tmp_path)
