// A member of a cluster in Node.js:   npm install koffi@^2.15 && node notes.js 'file:notes.db?dir=data&address=127.0.0.1:9001'
// It stores the words of each input line in one transaction. The line "list" prints all of them.
// These calls block the event loop, also during a failover. For a server, begin with notes-queue.js.
// To use better-sqlite3 instead, see docs/using/recipes.md#nodejs.
const koffi = require("koffi"), readline = require("readline"), { AsyncLocalStorage } = require("async_hooks");
const [OK, ROW, DONE] = [0, 200, 201], [INTEGER, FLOAT, TEXT, BLOB, NULL, ISO8601] = [1, 2, 3, 4, 5, 10];

const lib = koffi.load(process.env.DQLITEPY_LIBRARY ?? "libdqlitepy.so.0");
koffi.disposable("owned", "str", lib.func("void dqlitepy_free(void *)"));
koffi.struct("value", { type: "int", integer: "int64_t", real: "double", data: "void *", size: "uint64_t" });
const C = {
  open: lib.func("int dqlitepy_open(str uri, _Out_ uint64_t *db)"),
  query: lib.func("int dqlitepy_session_query_values(uint64_t db, str sql, int64_t, value *, uint64_t, _Out_ uint64_t *rows)"),
  step: lib.func("int dqlitepy_rows_step(uint64_t rows)"),
  columns: lib.func("int dqlitepy_rows_column_count(uint64_t rows, _Out_ int *count)"),
  row: lib.func("int dqlitepy_rows_row(uint64_t rows, void *values, uint64_t count)"),
  closeRows: lib.func("int dqlitepy_rows_close(uint64_t rows)"),
  rollback: lib.func("int dqlitepy_session_rollback(uint64_t db)"),
  close: lib.func("int dqlitepy_session_close(uint64_t db)"),
  shutdown: lib.func("int dqlitepy_shutdown()"),
  lastError: lib.func("owned dqlitepy_last_error()"), // of this thread, so not of calls with koffi's .async
};

function check(code) {
  if ([OK, ROW, DONE].includes(code)) return code;
  throw Object.assign(new Error(`code ${code}: ${C.lastError()}`), { code });
}

function encode(value) {
  if (value === null) return { type: NULL };
  if (Number.isSafeInteger(value) || (typeof value === "bigint" && BigInt.asIntN(64, value) === value)) return { type: INTEGER, integer: value };
  if (typeof value === "number") return { type: FLOAT, real: value };
  if (typeof value !== "string" && !(value instanceof Uint8Array)) throw new TypeError(`SQL cannot store this ${typeof value}`);
  return { type: typeof value === "string" ? TEXT : BLOB, data: Buffer.from(value), size: Buffer.byteLength(value) };
}

function decode({ type, integer, real, data, size }) {
  if (type === NULL) return null;
  if (![TEXT, BLOB, ISO8601].includes(type)) return type === FLOAT ? real : integer; // large integers are BigInts
  const bytes = Buffer.from(size ? koffi.decode(data, "uint8_t", size) : []); // the library only lends them
  return type === BLOB ? bytes : bytes.toString();
}

// Follows the work of a transaction, also past an `await`, so that its statements cannot commit alone after a failure.
const scopes = new AsyncLocalStorage();

// Runs one statement, and returns its rows as arrays. A value is null, a number, a BigInt, a string or a Buffer.
function run(db, sql, ...values) {
  const scope = scopes.getStore()?.[db] ?? {}, rows = [0], count = [0], result = [];
  if (scope.failure) throw scope.failure;
  try {
    check(C.query(db, sql, -1, values.map(encode), values.length, rows));
    check(C.columns(rows[0], count));
    for (const row = Buffer.alloc(count[0] * koffi.sizeof("value")); check(C.step(rows[0])) === ROW;) {
      check(C.row(rows[0], row, count[0]));
      result.push(koffi.decode(row, "value", count[0]).map(decode));
    }
    return result;
  } catch (error) {
    throw (scope.failure = error);
  } finally {
    C.closeRows(rows[0]);
  }
}

// Commits all of `work`, or nothing if it or one of its statements fails.
// After code 101 (UNKNOWN) it may be committed, so look before you repeat it.
function transaction(db, work) {
  const scope = {}, all = { ...scopes.getStore(), [db]: scope };
  run(db, "BEGIN IMMEDIATE");
  try {
    const result = scopes.run(all, work);
    if (result?.then) {
      result.then(null, () => {}); // its later statements fail, which must not end the process
      throw new TypeError("an async function would continue after the COMMIT: use notes-queue.js");
    }
    if (scope.failure) throw scope.failure;
    run(db, "COMMIT");
    delete all[db]; // timers that it has started are independent
    return result;
  } catch (error) {
    C.rollback(db);
    throw (scope.failure = error);
  }
}

function answer(db, line) {
  try {
    run(db, "CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)"); // not at the start, when other hosts may still be down
    if (line === "list") return run(db, "SELECT text FROM note ORDER BY rowid").join(" ");
    transaction(db, () => line.match(/\S+/g)?.forEach((word) => run(db, "INSERT INTO note VALUES (?)", word)));
    return "ok";
  } catch (error) { // it must not end the process, because the cluster needs its node
    return `failed: ${error.message}`;
  }
}

if (process.argv.length !== 3) throw new Error("usage: notes.js URI");
const db = [0];
check(C.open(process.argv[2], db));
readline.createInterface({ input: process.stdin }).on("line", (line) => console.log(answer(db[0], line)));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.stdin.destroy());
process.on("exit", () => {
  C.close(db[0]);
  check(C.shutdown()); // a leader hands over first
});
