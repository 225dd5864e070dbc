// notes.js for a server:   npm install koffi@^2.15 && node notes-queue.js 'file:notes.db?dir=data&address=127.0.0.1:9001'
// SQL runs on the threads of a queue, so the event loop stays free. Lines run concurrently, as a web server's requests would.
// Never run SQL with koffi's .async instead: four transactions that wait for the write lock would leave its holder no thread.
const [fs, readline, koffi] = ["fs", "readline", "koffi"].map(require);
const [OK, ROW, DONE, MORE] = [0, 200, 201, 202], TEXT = 3, SESSIONS = 8;

const lib = koffi.load(process.env.DQLITEPY_LIBRARY ?? "libdqlitepy.so.0");
const header = fs.readFileSync(`${__dirname}/../../include/dqlitepy_ffi.h`, "utf8").split("\n"); // copy it with this file
koffi.alias("dqlitepy_handle", "uint64_t"); // large ones become BigInts
koffi.disposable("owned", "str", lib.func("void dqlitepy_free(void *)"));
koffi.struct("dqlitepy_value", { type: "int", integer: "int64_t", real: "double", data: "void *", size: "uint64_t" });
koffi.struct("dqlitepy_completion", {
  token: "uint64_t", code: "int", sqlite_code: "int", message: "owned", handle: "uint64_t",
  last_insert_id: "int64_t", rows_affected: "int64_t", tail: "uint64_t",
});

// Declares a function at its first use. koffi must be told about outputs, and about the strings that it has to free.
const declared = {};
const C = (name) => (declared[name] ??= lib.func(header.find((line) => line.includes(`dqlitepy_${name}(`))
  .replace(/(?<!const )char \*/g, "owned ").replace(/(const )?\w+ \*+(\w+_out|completions)\b/g, "_Out_ $&")));

const failure = (code, message) => Object.assign(new Error(`code ${code}: ${message}`), { code });

function call(name, ...values) {
  const code = C(name)(...values);
  if (![OK, ROW, DONE, MORE].includes(code)) throw failure(code, C("last_error")());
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
    return await work(db);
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

// Runs one statement with texts for its parameters, and returns the texts in its first column.
async function run(db, sql, ...texts) {
  const values = texts.map((text) => ({ type: TEXT, data: Buffer.from(text), size: Buffer.byteLength(text) }));
  const rows = await submit("session_query", db, sql, -1, values, values.length), result = [];
  try {
    for (let step; (step = call("rows_step", rows)) !== DONE;) {
      if (step === MORE) {
        await submit("rows_more", rows);
      } else {
        const text = [null], size = output("rows_column_blob", rows, 0, text); // borrowed, and without a NUL
        result.push(text[0] && (size ? koffi.decode(text[0], "char", size) : ""));
      }
    }
    return result;
  } finally {
    await submit("rows_close", rows);
  }
}

// Commits all of `work` or nothing. After code 101 (UNKNOWN) it may be committed, so look before you repeat it.
// `work` must await each statement before the next, because a queued one also runs after a failure.
async function transaction(db, work) {
  await run(db, "BEGIN IMMEDIATE");
  try {
    await work();
    await run(db, "COMMIT");
  } catch (error) {
    await run(db, "ROLLBACK").catch(() => {}); // the error may have ended the transaction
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
