import { blob, integer, real, sqliteTable, text } from "drizzle-orm/sqlite-core";

export const authors = sqliteTable("authors", {
  id: integer().primaryKey(),
  name: text(),
  born: integer({ mode: "timestamp_ms" }),
  active: integer({ mode: "boolean" }),
  rating: real(),
  tags: text({ mode: "json" }),
  photo: blob({ mode: "buffer" }),
});

export const books = sqliteTable("books", {
  id: integer().primaryKey(),
  author: integer().references(() => authors.id, { onDelete: "cascade" }),
});
