// Appended to a copy of an example, this checks its values and its failed transactions, and prints "ok".
(async (db) => {
  const assert = require("assert/strict"), pause = () => new Promise(setImmediate);
  const values = [null, 7, 2n ** 63n - 1n, 1.5, "größe", "", Buffer.from([0, 255]), Buffer.alloc(0)];
  assert.deepEqual(await run(db, `SELECT ${values.map(() => "?")}`, ...values), [values]);
  for (const value of [undefined, 2n ** 63n, [1]]) await assert.rejects(async () => run(db, "SELECT ?", value), TypeError);
  await run(db, "CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK)");
  const insert = async (a) => run(db, "INSERT INTO t VALUES (?)", a);
  let late;
  await assert.rejects(async () => transaction(db, () => {
    late = insert(1).then(pause).then(() => insert(2));
    return Promise.all([late, Promise.reject(new Error("failed"))]);
  }));
  await assert.rejects(late);
  await assert.rejects(async () => transaction(db, () => [1, 1, 2].forEach((a) => insert(a).catch(() => {}))), /UNIQUE/);
  await transaction(db, () => run(db, "INSERT INTO t VALUES (3)"));
  assert.deepEqual(await run(db, "SELECT count(*), sum(a) FROM t"), [[1, 3]]);
  console.log("ok");
})(typeof idle === "undefined" ? db[0] : idle[0]);
