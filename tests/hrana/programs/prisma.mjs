// Two instances create books side by side. Each create reads its author and then writes, in one deferred transaction.
import { PrismaLibSql } from "@prisma/adapter-libsql";
import generated from "./generated/index.js";

async function createBooks(id) {
  const prisma = new generated.PrismaClient({ adapter: new PrismaLibSql({ url: process.env.URL, authToken: process.env.TOKEN }) });
  for (let count = 0; count < 50; count++) {
    await prisma.book.create({ data: { author: { connect: { id } } } });
  }
}

await Promise.all([1, 2].map(createBooks));
