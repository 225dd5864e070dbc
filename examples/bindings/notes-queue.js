// notes.js for a server:   npm install koffi@^2.15 && node notes-queue.js 'file:notes.db?dir=data&address=127.0.0.1:9001'
// SQL runs on the threads of a queue, so the event loop stays free. Lines run concurrently, as a web server's requests would.
// Never run SQL with koffi's .async instead: four transactions that wait for the write lock would leave its holder no thread.
const [{ AsyncLocalStorage }, readline, koffi] = ["async_hooks", "readline", "koffi"].map(require);
const [OK, ROW, DONE, MORE] = [0, 200, 201, 202], [INTEGER, FLOAT, TEXT, BLOB, NULL, ISO8601] = [1, 2, 3, 4, 5, 10], SESSIONS = 8;

const lib = koffi.load(process.env.DQLITEPY_LIBRARY ?? "libdqlitepy.so.0");
koffi.alias("handle", "uint64_t"); // large ones become BigInts
koffi.disposable("owned", "str", lib.func("void dqlitepy_free(void *)"));
koffi.struct("value", { type: "int", integer: "int64_t", real: "double", data: "void *", size: "uint64_t" });
koffi.struct("completion", {
  token: "uint64_t", code: "int", sqlite_code: "int", message: "owned", handle: "uint64_t",
  last_insert_id: "int64_t", rows_affected: "int64_t", tail: "uint64_t",
});

const C = {
  open: lib.func("int dqlitepy_open(str uri, _Out_ handle *db)"),
  queue_open: lib.func("int dqlitepy_queue_open(uint64_t capacity, _Out_ handle *queue)"),
  queue_fd: lib.func("int dqlitepy_queue_fd(handle queue, _Out_ int *fd)"),
  queue_poll: lib.func("int dqlitepy_queue_poll(handle queue, _Out_ completion *, uint64_t max, _Out_ uint64_t *count)"),
  queue_session_query: lib.func("int dqlitepy_queue_session_query(handle, uint64_t token, handle db, str sql, int64_t, value *, uint64_t)"),
  queue_rows_more: lib.func("int dqlitepy_queue_rows_more(handle queue, uint64_t token, handle rows)"),
  queue_rows_close: lib.func("int dqlitepy_queue_rows_close(handle queue, uint64_t token, handle rows)"),
  queue_close: lib.func("int dqlitepy_queue_close(handle queue)"),
  rows_step: lib.func("int dqlitepy_rows_step(handle rows)"),
  rows_column_count: lib.func("int dqlitepy_rows_column_count(handle rows, _Out_ int *count)"),
  rows_row: lib.func("int dqlitepy_rows_row(handle rows, void *values, uint64_t count)"),
  session_close: lib.func("int dqlitepy_session_close(handle db)"),
  shutdown: lib.func("int dqlitepy_shutdown()"),
  last_error: lib.func("owned dqlitepy_last_error()"),
};

const failure = (code, message) => Object.assign(new Error(`code ${code}: ${message}`), { code });

function call(name, ...values) {
  const code = C[name](...values);
  if (![OK, ROW, DONE, MORE].includes(code)) throw failure(code, C.last_error());
  return code;
}

function output(name, ...values) {
  const out = [null];
  call(name, ...values, out);
  return out[0];
}

// Each concurrent transaction needs its own session. They share one node, and are opened now because that call blocks.
if (process.argv.length !== 3) throw new Error("usage: notes-queue.js URI");
const idle = Array.from({ length: SESSIONS }, () => output("open", process.argv[2])), waiting = [];

async function withSession(work) {
  const db = idle.pop() ?? await new Promise((resolve) => waiting.push(resolve));
  try {
    return await scopes.run({ ...scopes.getStore(), [db]: null }, work, db); // no earlier transaction has this session
  } finally {
    if (waiting.length > 0) waiting.shift()(db);
    else idle.push(db);
  }
}

// The queue's descriptor wakes the event loop when results are ready. Each result has its own message.
const queue = output("queue_open", 0), requests = new Map();
let lastToken = 0;
const poller = koffi.node.poll(output("queue_fd", queue), { readable: true }, () => {
  for (let result = {}; output("queue_poll", queue, result, 1) === 1; result = {}) {
    const { resolve, reject } = requests.get(result.token);
    requests.delete(result.token);
    if (result.code === OK) resolve(result.handle);
    else reject(failure(result.code, result.message));
  }
});

const submit = (name, ...values) => new Promise((resolve, reject) => {
  call(`queue_${name}`, queue, ++lastToken, ...values);
  requests.set(lastToken, { resolve, reject });
});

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

async function query(db, sql, values = []) {
  const rows = await submit("session_query", db, sql, -1, values.map(encode), values.length), result = [];
  try {
    const count = output("rows_column_count", rows), row = Buffer.alloc(count * koffi.sizeof("value"));
    for (let step; (step = call("rows_step", rows)) !== DONE;) {
      if (step === MORE) {
        await submit("rows_more", rows);
      } else {
        call("rows_row", rows, row, count);
        result.push(koffi.decode(row, "value", count).map(decode));
      }
    }
    return result;
  } finally {
    await submit("rows_close", rows);
  }
}

// Follows the work of a transaction. Its statements form a chain, so that none runs after a failure or after the end.
const scopes = new AsyncLocalStorage();

// Runs one statement, and returns its rows as arrays. A value is null, a number, a BigInt, a string or a Buffer.
async function run(db, sql, ...values) {
  const scope = scopes.getStore()?.[db] ?? {};
  if (scope.hasEnded) throw new Error("the transaction of this statement has ended");
  return (scope.last = Promise.resolve(scope.last).then(() => query(db, sql, values)));
}

// Commits all of `work`, or nothing if it or one of its statements fails.
// After code 101 (UNKNOWN) it may be committed, so look before you repeat it.
async function transaction(db, work) {
  const scope = {};
  await run(db, "BEGIN IMMEDIATE");
  try {
    const result = await scopes.run({ ...scopes.getStore(), [db]: scope }, async () => work()).finally(() => {
      scope.hasEnded = true;
      return scope.last;
    });
    await query(db, "COMMIT");
    return result;
  } catch (error) {
    await query(db, "ROLLBACK").catch(() => {}); // the error may have ended the transaction
    throw error;
  }
}

async function answer(db, line) {
  await run(db, "CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)"); // not at the start, when other hosts may still be down
  if (line === "list") return (await run(db, "SELECT text FROM note ORDER BY rowid")).join(" ");
  await transaction(db, async () => {
    for (const word of line.match(/\S+/g) ?? []) await run(db, "INSERT INTO note VALUES (?)", word);
  });
  return "ok";
}

// Answers are printed in the order of their lines. An error must not end the process, because the cluster needs its node.
let printed = Promise.resolve();
const input = readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const text = withSession((db) => answer(db, line)).catch((error) => `failed: ${error.message}`);
  printed = printed.then(() => text).then(console.log);
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => input.close());
input.once("close", async () => {
  await printed;
  poller.close();
  call("queue_close", queue);
  for (const db of idle) call("session_close", db);
  call("shutdown"); // a leader hands over first
});
