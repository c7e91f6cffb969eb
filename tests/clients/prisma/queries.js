// Writes and reads with Prisma's client, after both migrations. It needs DATABASE_URL.

import assert from "node:assert/strict";
import postgres from "@prisma/orm-postgres/runtime";
import { contractFromJson } from "@prisma/orm-postgres/static";
import contract from "./contract.json" with { type: "json" };

await using db = postgres({ contract: contractFromJson(contract), url: process.env.DATABASE_URL });
const items = db.orm.public.Item;

await Promise.all(Array.from({ length: 20 }, (_, price) => items.create({ name: `item ${price}`, price })));
await assert.rejects(
  db.transaction(async (transaction) => {
    await transaction.orm.public.Item.create({ name: "rolled back" });
    await transaction.orm.public.Item.create({ name: "item 7" });
  }),
  /duplicate key/,
);
assert.equal((await items.where({ name: "item 7" }).first()).price, 7);
assert.equal((await items.all()).length, 20);
