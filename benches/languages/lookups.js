// The Node.js program of benches/languages.py.
const { strictEqual } = require('node:assert');
const [path, uri, sql, count] = process.argv.slice(2);
const library = require('koffi').load(path);
const open = library.func('int dqlitepy_open(const char *, _Out_ uint64_t *)');
const query = library.func('int dqlitepy_session_query(uint64_t, const char *, int64_t, _Out_ uint64_t *)');
const step = library.func('int dqlitepy_rows_step(uint64_t)');
const close = library.func('int dqlitepy_rows_close(uint64_t)');

const OK = 0, ROW = 200;
const session = [0], rows = [0];
strictEqual(open(uri, session), OK);
process.stdin.on('data', () => {
  for (let left = Number(count); left > 0; left--) {
    strictEqual(query(session[0], sql, -1, rows), OK);
    strictEqual(step(rows[0]), ROW);
    strictEqual(close(rows[0]), OK);
  }
  console.log();
});
