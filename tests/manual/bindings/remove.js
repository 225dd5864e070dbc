// remove.js URI ADDRESS removes a member twice, and prints the second call's error and whether the library has logged.
// It uses what the npm package does not: koffi's pool of threads, an id of 64 bits from JSON, and the log callback.
const [assert, timers, util, koffi] = ["assert", "timers/promises", "util", "koffi"].map(require);
const [OK, TIMEOUT] = [0, 100];

koffi.config({ async_stack_size: 1 << 20 });
const lib = koffi.load(process.env.DQLITEPY_LIBRARY);
koffi.disposable("owned", "str", lib.func("void dqlitepy_free(void *)"));
koffi.proto("void log(void *data, int level, const char *message)");
const onPool = (declaration, ...values) => util.promisify(lib.func(`int dqlitepy_${declaration}`).async)(...values);

async function output(declaration, value) {
  const out = [null];
  assert.equal(await onPool(declaration, value, out), OK, declaration);
  return out[0];
}

async function main(uri, address) {
  let hasLogged = false;
  const log = koffi.register(() => { hasLogged = true; }, "log *");
  assert.equal(await onPool("set_log_callback(log *, void *)", log, null), OK);
  const session = await output("open(str, _Out_ uint64_t *)", uri);
  const client = await output("session_client(uint64_t, _Out_ uint64_t *)", session);
  const json = await output("client_cluster(uint64_t, _Out_ owned *)", client);
  const members = JSON.parse(await output("json_quote_integers(str, _Out_ owned *)", json));
  const id = BigInt(members.find((it) => it.address === address).id);
  assert.equal(await onPool("client_remove(uint64_t, uint64_t)", client, id), OK);
  const code = await onPool("client_remove(uint64_t, uint64_t)", client, id);
  const message = lib.func("owned dqlitepy_handle_last_error(uint64_t)")(client);
  assert.equal(lib.func("int dqlitepy_shutdown()")(), OK);
  // koffi runs the callback on this thread, so its last call can end only while the event loop runs.
  while (lib.func("int dqlitepy_remove_log_callback(unsigned int)")(0) === TIMEOUT) await timers.setTimeout(1);
  koffi.unregister(log);
  console.log(JSON.stringify({ code, message, hasLogged }));
}

main(...process.argv.slice(2));
