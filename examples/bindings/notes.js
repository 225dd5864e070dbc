// A member of a cluster in Node.js:   npm install koffi@2 && node notes.js DIR ADDRESS ADDRESS,ADDRESS,ADDRESS
// It stores each line of its input as a note. The line "list" prints all notes, and "remove ADDRESS" removes a member.
const [fs, readline, util, koffi] = ["fs", "readline", "util", "koffi"].map(require);

koffi.config({ sync_stack_size: 1 << 20, async_stack_size: 1 << 20 });
const lib = koffi.load(process.env.DQLITEPY_LIBRARY ?? "libdqlitepy.so.0");
const header = fs.readFileSync(`${__dirname}/../../include/dqlitepy_ffi.h`, "utf8").split("\n");
for (const type of ["dqlitepy_handle", "dqlitepy_node_id"]) koffi.alias(type, "uint64_t"); // large ones become BigInts
koffi.disposable("owned", "str", lib.func("void dqlitepy_free(void *)"));

// Declares a function at its first use. koffi must be told about outputs, and about the strings that it has to free.
const declared = {};
const C = (name) => (declared[name] ??= lib.func(header.find((line) => line.includes(`dqlitepy_${name}(`))
  .replace(/(?<!const )char \*/g, "owned ").replace(/\w+ \*\w+_out\b/g, "_Out_ $&")));

// The call blocks a thread of the pool, not the event loop. Its message is therefore read from a handle, not from this thread.
const caller = (kind, handle) => async (name, ...values) => {
  const code = await util.promisify(C(name).async)(...values);
  if (code !== 0) throw new Error(`code ${code}: ${C(`${kind}_last_error`)(handle)}`);
};

// Calls a function that does not block, and returns its output.
function output(name, ...values) {
  const out = [null], code = C(name)(...values, out);
  if (code !== 0) throw new Error(`code ${code}: ${C("last_error")()}`);
  return out[0];
}

async function main(dir, address, cluster) {
  const node = output("node_create_with_cluster", C("generate_node_id")(address), address, dir, cluster);
  const client = output("client_create", cluster);
  const onNode = caller("node", node), onClient = caller("client", client), out = [null];
  await onNode("node_start", node);
  await onNode("node_open_db", node, "notes.db");
  await onNode("node_exec", node, "CREATE TABLE IF NOT EXISTS note (text)", null, null);
  await onNode("session_open", node, "notes.db", out);
  const session = out[0], onSession = caller("session", session);
  await onSession("session_prepare", session, "INSERT INTO note VALUES (?)", -1, out, null);
  const insert = out[0];
  console.log("ok");
  for await (const line of readline.createInterface({ input: process.stdin })) {
    if (line === "list") {
      await onNode("node_query_exact", node, "SELECT text FROM note ORDER BY rowid", out);
      for (const [text] of JSON.parse(out[0]).rows) console.log(text);
    } else if (line.startsWith("remove ")) {
      await onClient("client_cluster", client, out);
      const member = JSON.parse(output("json_quote_integers", out[0])).find((it) => line === `remove ${it.address}`);
      if (!member) throw new Error("there is no such member");
      await onClient("client_remove", client, BigInt(member.id));
    } else {
      await onSession("statement_bind_text", insert, 1, line, Buffer.byteLength(line));
      await onSession("statement_exec", insert, null, null);
    }
    console.log("ok");
  }
  C("statement_finalize")(insert);
  C("session_close")(session);
  C("client_close")(client);
  C("node_destroy")(node);
}

main(...process.argv.slice(2));
