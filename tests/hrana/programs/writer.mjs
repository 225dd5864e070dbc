// Makes the call that each line of its input names, with @libsql/client or through Drizzle, and prints the error or null.
import { createInterface } from "node:readline";
import { createClient } from "@libsql/client";

const client = createClient({ url: process.env.URL, authToken: process.env.TOKEN });

function plainCalls() {
  const insert = (name, part, bytes = 0) => ({ sql: "INSERT INTO parts VALUES (?, ?, ?)", args: [name, part, "x".repeat(bytes)] });
  let transaction;
  return {
    statement: (name) => client.execute("INSERT INTO parts(name, part) VALUES (?1, 1), (?1, 2), (?1, 3)", [name]),
    batch: (name) => client.batch([1, 2, 3].map((part) => insert(name, part)), "write"),
    begin: async () => (transaction = await client.transaction("write")),
    insert: (...values) => transaction.execute(insert(...values)),
    commit: () => transaction.commit(),
    rollback: () => transaction.rollback(),
  };
}

async function drizzleCalls() {
  const { drizzle } = await import("drizzle-orm/libsql");
  const { integer, sqliteTable, text } = await import("drizzle-orm/sqlite-core");
  const parts = sqliteTable("parts", { name: text(), part: integer(), padding: text() });
  const db = drizzle(client);
  // Drizzle's transaction lasts until the promise of its callback settles.
  let transaction, callback, outcome;
  return {
    begin: () =>
      new Promise((begun) => {
        outcome = db.transaction((opened) => {
          transaction = opened;
          begun();
          return new Promise((resolve, reject) => (callback = { resolve, reject }));
        });
      }),
    insert: (name, part, bytes = 0) => transaction.insert(parts).values({ name, part, padding: "x".repeat(bytes) }),
    commit() {
      callback.resolve();
      return outcome;
    },
    rollback() {
      const wanted = new Error("rollback");
      callback.reject(wanted);
      return outcome.catch((error) => error === wanted || Promise.reject(error));
    },
  };
}

const describe = (error) => (error ? `${String(error).slice(0, 300)}; ${describe(error.cause)}` : "");
const calls = process.argv[2] === "drizzle" ? await drizzleCalls() : plainCalls();
console.log("ready");
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...values] = JSON.parse(line);
  console.log(JSON.stringify(await calls[name](...values).then(() => null, describe)));
}
