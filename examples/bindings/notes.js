// A member of a cluster in Node.js:   npm install koffi@^2.15 && node notes.js DIR ADDRESS ADDRESS,ADDRESS,ADDRESS
// It stores each line of its input as a note. The line "list" prints all notes, and "remove ADDRESS" removes a member.
// "each A B C" stores each word in its own transaction, all at the same time, as the requests of a web server would.
const [fs, readline, timers, util, koffi] = ["fs", "readline", "timers/promises", "util", "koffi"].map(require);
const [OK, TIMEOUT, ROW, DONE, MORE] = [0, 100, 200, 201, 202], TEXT = 3, LOG_ERROR = 4;

koffi.config({ sync_stack_size: 1 << 20, async_stack_size: 1 << 20 });
const lib = koffi.load(process.env.DQLITEPY_LIBRARY ?? "libdqlitepy.so.0");
const header = fs.readFileSync(`${__dirname}/../../include/dqlitepy_ffi.h`, "utf8").split("\n");
for (const type of ["dqlitepy_handle", "dqlitepy_node_id"]) koffi.alias(type, "uint64_t"); // large ones become BigInts
koffi.disposable("owned", "str", lib.func("void dqlitepy_free(void *)"));
koffi.pointer("dqlitepy_log_callback", koffi.proto("void log(void *data, int level, const char *message)"));
koffi.struct("dqlitepy_value", { type: "int", integer: "int64_t", real: "double", data: "void *", size: "uint64_t" });
koffi.struct("dqlitepy_completion", {
  token: "uint64_t", code: "int", sqlite_code: "int", message: "owned", handle: "uint64_t",
  last_insert_id: "int64_t", rows_affected: "int64_t", tail: "uint64_t",
});

// Declares a function at its first use. koffi must be told about outputs, and about the strings that it has to free.
const declared = {};
const C = (name) => (declared[name] ??= lib.func(header.find((line) => line.includes(`dqlitepy_${name}(`))
  .replace(/(?<!const )char \*/g, "owned ").replace(/(const )?\w+ \*+(\w+_out|completions)\b/g, "_Out_ $&")));

// Calls a function that does not block.
function call(name, ...values) {
  const code = C(name)(...values);
  if (![OK, ROW, DONE, MORE].includes(code)) throw new Error(`code ${code}: ${C("last_error")()}`);
  return code;
}

function output(name, ...values) {
  const out = [null];
  call(name, ...values, out);
  return out[0];
}

// Calls a blocking function on one of Node's four pool threads, so the message must come from the handle. Never run SQL this way:
// transactions that wait for the write lock would occupy all threads, and the one that has the lock could not commit.
async function onPool(name, handle, ...values) {
  const code = await util.promisify(C(name).async)(handle, ...values);
  if (code !== OK) throw new Error(`code ${code}: ${C("handle_last_error")(handle)}`);
}

// SQL runs on the threads of a queue. Its descriptor wakes the event loop when results are ready.
const queue = output("queue_open", 0), requests = new Map();
let lastToken = 0;
const poller = koffi.node.poll(output("queue_fd", queue), { readable: true }, () => {
  for (let result = {}; output("queue_poll", queue, result, 1) === 1; result = {}) {
    const { resolve, reject } = requests.get(result.token);
    requests.delete(result.token);
    if (result.code === OK) resolve(result.handle);
    else reject(new Error(`code ${result.code}: ${result.message}`));
  }
});

const submit = (name, ...values) => new Promise((resolve, reject) => {
  call(`queue_${name}`, queue, ++lastToken, ...values);
  requests.set(lastToken, { resolve, reject });
});

function exec(session, sql, ...texts) {
  const values = texts.map((text) => ({ type: TEXT, data: Buffer.from(text), size: Buffer.byteLength(text) }));
  return submit("session_exec", session, sql, -1, values, values.length);
}

// Each concurrent transaction needs its own session. Closing the session rolls back after an error.
async function transaction(node, work) {
  const session = await submit("session_open", node, "notes.db");
  try {
    await exec(session, "BEGIN IMMEDIATE");
    await work(session);
    await exec(session, "COMMIT");
  } finally {
    await submit("session_close", session);
  }
}

const store = (session, text) => exec(session, "INSERT INTO note VALUES (?)", text);

async function list(session) {
  const rows = await submit("session_query", session, "SELECT text FROM note ORDER BY rowid", -1, null, 0);
  try {
    for (let step; (step = call("rows_step", rows)) !== DONE;) {
      if (step === MORE) {
        await submit("rows_more", rows);
      } else {
        const data = [null], size = output("rows_column_blob", rows, 0, data);
        console.log(size ? koffi.decode(data[0], "char", size) : "");
      }
    }
  } finally {
    await submit("rows_close", rows);
  }
}

async function remove(client, address) {
  const json = [null];
  await onPool("client_cluster", client, json);
  const member = JSON.parse(output("json_quote_integers", json[0])).find((it) => it.address === address);
  if (!member) return console.error(`${address} is no member`);
  await onPool("client_remove", client, BigInt(member.id));
}

async function serve(node, client) {
  await onPool("node_start", node);
  const session = await submit("session_open", node, "notes.db");
  await exec(session, "CREATE TABLE IF NOT EXISTS note (text)");
  console.log("ok");
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [command, ...words] = line.split(" ");
    if (line === "list") await list(session);
    else if (command === "remove") await remove(client, words[0]);
    else if (command === "each") await Promise.all(words.map((word) => transaction(node, (own) => store(own, word))));
    else await store(session, line);
    console.log("ok");
  }
  await submit("session_close", session);
}

async function main(dir, address, cluster) {
  const node = output("node_create_with_cluster", C("generate_node_id")(address), address, dir, cluster);
  const client = output("client_create", cluster);
  const log = koffi.register((_, level, message) => level >= LOG_ERROR && console.error(message), "dqlitepy_log_callback");
  call("set_log_callback", log, null);
  try {
    await serve(node, client);
  } finally {
    poller.close();
    call("queue_close", queue);
    call("client_close", client);
    C("node_destroy")(node);
    // koffi runs the callback on this thread, so its last call can end only while the event loop runs.
    while (C("remove_log_callback")(0) === TIMEOUT) await timers.setTimeout(1);
    koffi.unregister(log);
  }
}

main(...process.argv.slice(2));
