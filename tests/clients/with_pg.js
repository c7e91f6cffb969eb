// Uses node-postgres on the empty database in DATABASE_URL.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { Client, Pool } = require("pg");

const connectionString = process.env.DATABASE_URL;
const numbers = [...Array(100).keys()];
const value = async (client, ...query) => Object.values((await client.query(...query)).rows[0])[0];

async function connect(options) {
  const client = new Client({ connectionString, ...options });
  await client.connect();
  return client;
}

async function throughAPool() {
  // All ten connections arrive while the endpoint sleeps.
  const pool = new Pool({ connectionString });
  assert.deepEqual(await Promise.all(numbers.map((number) => value(pool, "select $1::int", [number]))), numbers);
  await pool.query("create table items (number int); create table orders (id serial); create table counter as select 0 as n");
  const add = { name: "add", text: "insert into items values ($1)" };
  await Promise.all(numbers.map((number) => pool.query({ ...add, values: [number] })));
  await pool.end();
}

async function prepareAndSet(client, me) {
  await client.query(`set app.me = ${me}`);
  // The name means another statement in each connection.
  const query = { name: "mine", text: `select $1::int + ${1000 * me}, current_setting('app.me')`, rowMode: "array" };
  for (const number of numbers) {
    assert.deepEqual((await client.query(query, [number])).rows, [[number + 1000 * me, `${me}`]]);
  }
  // A rollback also takes back a setting.
  await client.query("begin; set app.me = 'kept'; savepoint risky; set app.me = 'lost'");
  await assert.rejects(client.query("select 1 / 0"), { code: "22012" });
  await client.query("rollback to risky; commit");
  assert.equal(await value(client, "show app.me"), "kept");
}

async function keepState(client, me) {
  await client.query(`create temporary table scratch as select ${me} as owner`);
  assert.equal(await value(client, "select owner from scratch"), me);
  await client.query("drop table scratch");
  for (let round = 0; round < 10; round++) {
    await client.query("select pg_advisory_lock($1)", [5]);
    await client.query("update counter set n = $1", [(await value(client, "select n from counter")) + 1]);
    assert.equal(await value(client, "select pg_advisory_unlock($1)", [5]), true);
  }
  const id = await value(client, "insert into orders default values returning id");
  assert.equal(await value(client, "select lastval()::int"), id);
}

async function main() {
  await throughAPool();
  const clients = await Promise.all(numbers.slice(0, 6).map(() => connect()));
  await Promise.all(clients.map(prepareAndSet));

  const hasty = await connect({ enableChannelBinding: true, statement_timeout: 500 });
  await assert.rejects(hasty.query("select pg_sleep(30)"), { code: "57014" });
  assert.deepEqual(await Promise.all(clients.map((client) => value(client, "show statement_timeout"))), Array(6).fill("0"));
  await hasty.end();

  await Promise.all(clients.map(keepState));
  const [listener, sender] = clients;
  assert.equal(await value(sender, "select n from counter"), 60);
  assert.equal(await value(sender, "select sum(number) from items"), "4950");
  await listener.query("listen news");
  const heard = once(listener, "notification", { signal: AbortSignal.timeout(30_000) });
  await sender.query("notify news, 'hello'");
  assert.equal((await heard)[0].payload, "hello");
  await Promise.all(clients.map((client) => client.end()));
}

// A promise that never settles would otherwise end the program with success.
process.exitCode = 1;
main().then(() => (process.exitCode = 0));
