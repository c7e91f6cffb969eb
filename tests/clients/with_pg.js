// Uses node-postgres on the empty database in DATABASE_URL.

const assert = require("node:assert/strict");
const { Client, Pool } = require("pg");

const connectionString = process.env.DATABASE_URL;

async function main() {
  // All ten connections arrive while the endpoint sleeps.
  const pool = new Pool({ connectionString, max: 10 });
  const numbers = [...Array(100).keys()];
  const echoes = await Promise.all(numbers.map((number) => pool.query("select $1::int as number", [number])));
  assert.deepEqual(echoes.map(({ rows }) => rows[0].number), numbers);

  await pool.query("create table items (number int)");
  await Promise.all(numbers.map((number) => pool.query({ name: "add", text: "insert into items values ($1)", values: [number] })));
  await pool.end();

  const client = new Client({ connectionString, enableChannelBinding: true, statement_timeout: 5000 });
  await client.connect();
  assert.equal((await client.query("show statement_timeout")).rows[0].statement_timeout, "5s");
  await client.query("begin; delete from items");
  await assert.rejects(client.query("select 1 / 0"), { code: "22012" });
  await client.query("rollback");
  assert.equal((await client.query("select sum(number) from items")).rows[0].sum, "4950");
  await client.end();
}

main();
