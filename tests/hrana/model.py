"""What Hrana's requests must return, computed with sqlite3. `outcome` brings the server's results into the same form."""

import sqlite3
from dataclasses import dataclass

from support.default_keys import DefaultKeys

from .raw import CLOSE, LOST, decode, rows


@dataclass
class Failure:
    code: str
    message: str = ""

    def __eq__(self, other):
        """The server may add advice to SQLite's message."""
        return isinstance(other, Failure) and self.code == other.code and self.message in other.message


@dataclass
class Success:
    names: list
    rows: str  # as text, in which 1 differs from 1.0
    changed: int
    rowid: str | None


class Model:
    """One stream, as a connection to a plain file."""

    def __init__(self, file):
        self.file = file
        # With version 2 and cursors, a transaction that SQLite rolls back counts as lost.
        self.is_guarded = False
        self.open()

    def open(self):
        self.db = DefaultKeys(self.file, isolation_level=None, timeout=0, cached_statements=0)
        self.db.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL")
        self.texts, self.is_lost, self.guarded_losses = {}, False, 0

    @property
    def in_transaction(self):
        return self.is_lost or self.db.in_transaction

    def lose_session(self):
        self.texts, self.is_lost = {}, self.in_transaction
        self.db.rollback()

    def answers(self, requests):
        """A statement fails if the close that follows it would discard its effect."""
        results = []
        for request, following in zip(requests, [*requests[1:], None], strict=True):
            was_outside, result = not self.in_transaction, self.answer(request)
            if following == CLOSE and isinstance(result, Success):
                if (was_outside and self.in_transaction) or request["stmt"]["sql"] == "PRAGMA foreign_keys = OFF":
                    result = Failure("SQLITE_MISUSE")
            results.append(result)
        return results

    def answer(self, request):
        match request["type"]:
            case "execute":
                return self.execute(request["stmt"])
            case "batch":
                outcomes = []
                for step in request["batch"]["steps"]:
                    is_due = "condition" not in step or self.holds(step["condition"], outcomes)
                    outcomes.append(self.execute(step["stmt"]) if is_due else None)
                return outcomes
            case "sequence":
                began_earlier = True
                for sql in request["sql"].split(";\n"):
                    began_earlier &= self.in_transaction
                    if isinstance(result := self.execute({"sql": sql}, began_earlier), Failure):
                        return result
            case "get_autocommit":
                return not self.in_transaction
            case "store_sql":
                self.texts[request["sql_id"]] = request["sql"]
            case "close_sql":
                self.texts.pop(request["sql_id"], None)
            case "close":
                self.db.close()
                self.open()
        return None

    def holds(self, condition, outcomes):
        match condition["type"]:
            case "ok" | "error" as kind:
                return isinstance(outcomes[condition["step"]], Success if kind == "ok" else Failure)
            case "not":
                return not self.holds(condition["cond"], outcomes)
            case "and" | "or" as kind:
                return (all if kind == "and" else any)(self.holds(part, outcomes) for part in condition["conds"])
        return not self.in_transaction

    def execute(self, statement, may_guard=True):
        sql = statement.get("sql") or self.texts.get(statement["sql_id"])
        if self.is_lost:
            self.is_lost = sql != "ROLLBACK"
            return Failure(LOST) if self.is_lost else Success([], "[]", 0, None)
        if sql is None:
            return Failure("SQL_NOT_FOUND")
        named = {it["name"]: decode(it["value"]) for it in statement.get("named_args", [])}
        # SQLite would report a duplicate column from its outdated copy of the schema.
        if sql.startswith("ALTER"):
            self.db.execute("SELECT count(*) FROM sqlite_master").fetchall()
        guards = may_guard and self.is_guarded and self.in_transaction
        try:
            cursor = self.db.execute(sql, named or [decode(it) for it in statement.get("args", [])])
            found = cursor.fetchall()
        except sqlite3.IntegrityError as error:
            self.is_lost = guards and not self.in_transaction
            self.guarded_losses += self.is_lost
            return Failure("SQLITE_CONSTRAINT", str(error))
        except sqlite3.OperationalError as error:
            return Failure("SQLITE_ERROR", str(error))
        changed, rowid = self.db.execute("SELECT changes(), last_insert_rowid()").fetchone()
        return Success(
            [column[0] for column in cursor.description or []],
            repr(found if statement.get("want_rows", True) else []),
            changed if sql.startswith(("INSERT", "UPDATE", "DELETE")) else 0,
            str(rowid) if sql.startswith("INSERT") and changed else None,
        )


def outcome(result):
    match result.get("response"):
        case None:
            return outcome_of_statement(None, result["error"])
        case {"type": "execute", "result": found}:
            return outcome_of_statement(found, None)
        case {"type": "batch", "result": found}:
            return [outcome_of_statement(*pair) for pair in zip(found["step_results"], found["step_errors"], strict=True)]
        case response:
            return response.get("is_autocommit")


def outcome_of_statement(result, error):
    if not result:
        return error and Failure(error["code"], error["message"])
    assert not error
    changed, names = result["affected_row_count"], [column["name"] for column in result["cols"]]
    return Success(names, repr(rows(result)), changed, result["last_insert_rowid"] if changed else None)


def outcome_of_cursor(entries, steps):
    outcomes, begun = [None] * steps, None
    assert entries[-1]["type"] == "replication_index", entries
    for entry in entries[:-1]:
        match entry["type"]:
            case "step_begin":
                begun = entry | {"rows": []}
            case "row":
                begun["rows"].append(entry["row"])
            case "step_end":
                outcomes[begun["step"]], begun = outcome_of_statement(begun | entry, None), None
            case _:
                outcomes[entry["step"]], begun = outcome_of_statement(None, entry["error"]), None
    return outcomes
