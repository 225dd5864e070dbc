// Values, batches and transactions with Drizzle, on the empty tables of schema.mjs. It leaves the books 1 and 2.
import assert from "node:assert/strict";
import { eq, TransactionRollbackError } from "drizzle-orm";
import { drizzle } from "drizzle-orm/libsql";
import { authors, books } from "./schema.mjs";

const db = drizzle({ connection: { url: process.env.URL, authToken: process.env.TOKEN } });
const add = (id, on = db) => on.insert(books).values({ id, author: 1 });

const author = { id: 1, name: "Zoë", born: new Date(1e12 + 1), active: true, rating: 0.1, tags: ["a"], photo: Buffer.from([0, 255]) };
assert.deepEqual(await db.insert(authors).values(author).returning(), [author]);

const [, joined] = await db.batch([add(1), db.select({ name: authors.name }).from(books).innerJoin(authors, eq(books.author, authors.id))]);
assert.deepEqual(joined, [{ name: "Zoë" }]);
await assert.rejects(db.batch([add(3), add(1)]), { code: "SQLITE_CONSTRAINT" });

async function addAndRollBack(transaction) {
  await add(4, transaction);
  transaction.rollback();
}
await assert.rejects(db.transaction(addAndRollBack), TransactionRollbackError);
await db.transaction(async (transaction) => {
  await add(2, transaction);
  await assert.rejects(transaction.transaction(addAndRollBack), TransactionRollbackError);
});
assert.deepEqual(await db.select({ id: books.id }).from(books), [{ id: 1 }, { id: 2 }]);
