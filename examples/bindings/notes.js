// A member of a cluster in Node.js:   npm install koffi@^2.15 && node notes.js 'file:notes.db?dir=data&address=127.0.0.1:9001'
// It stores the words of each input line in one transaction. The line "list" prints all of them.
// These calls block the event loop, also during a failover. For a server, begin with notes-queue.js.
const koffi = require("koffi"), readline = require("readline");
const [OK, ROW, DONE] = [0, 200, 201], TEXT = 3;

const lib = koffi.load(process.env.DQLITEPY_LIBRARY ?? "libdqlitepy.so.0");
koffi.disposable("owned", "str", lib.func("void dqlitepy_free(void *)"));
koffi.struct("value", { type: "int", integer: "int64_t", real: "double", data: "void *", size: "uint64_t" });
const C = {
  open: lib.func("int dqlitepy_open(str uri, _Out_ uint64_t *db)"),
  query: lib.func("int dqlitepy_session_query_values(uint64_t db, str sql, int64_t, value *, uint64_t, _Out_ uint64_t *rows)"),
  step: lib.func("int dqlitepy_rows_step(uint64_t rows)"),
  text: lib.func("int dqlitepy_rows_column_text(uint64_t rows, int column, _Out_ void **text, _Out_ uint64_t *size)"),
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

// Runs one statement with texts for its parameters, and returns the texts in its first column.
function run(db, sql, ...texts) {
  const values = texts.map((text) => ({ type: TEXT, data: Buffer.from(text), size: Buffer.byteLength(text) }));
  const rows = [0], text = [null], size = [0], result = [];
  check(C.query(db, sql, -1, values, values.length, rows));
  try {
    while (check(C.step(rows[0])) === ROW) {
      check(C.text(rows[0], 0, text, size)); // borrowed, and without a NUL
      result.push(text[0] && (size[0] ? koffi.decode(text[0], "char", size[0]) : ""));
    }
    return result;
  } finally {
    C.closeRows(rows[0]);
  }
}

// Commits all of `work` or nothing. After code 101 (UNKNOWN) it may be committed, so look before you repeat it.
function transaction(db, work) {
  if (work.constructor !== Function) throw new TypeError("an async function would continue after the COMMIT");
  run(db, "BEGIN IMMEDIATE");
  try {
    work();
    run(db, "COMMIT");
  } catch (error) {
    C.rollback(db);
    throw error;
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
