// Uses Neon's serverless driver on the empty database in DATABASE_URL, with the settings of docs/guides/sql-over-http.md.

const assert = require("node:assert/strict");
const dns = require("node:dns");
const { Client, Pool, neon, neonConfig } = require("@neondatabase/serverless");

const connectionString = process.env.DATABASE_URL;
const url = new URL(connectionString);
const wrongPassword = connectionString.replace(`:${url.password}@`, ":guess@");
const numbers = [...Array(100).keys()];

// Every host name leads to the proxy, as a wildcard record would.
const lookup = dns.lookup;
dns.lookup = (_, options, callback) => lookup("127.0.0.1", options, callback);

const defaultEndpoint = neonConfig.fetchEndpoint;
neonConfig.fetchEndpoint = (host, port) => `https://${host}:${port}/sql`;
neonConfig.wsProxy = (host, port) => `${host}:${port}/v2`;

async function overHttp() {
  const sql = neon(connectionString);
  const item = { id: 1, name: "it's \"é\" 🐘", tags: ["a,b", null, "\\"], doc: { a: [1] }, bytes: Buffer.from([0, 255]), at: new Date(0) };
  await sql`create table items (id int primary key, name text, tags text[], doc jsonb, bytes bytea, at timestamptz)`;
  assert.deepEqual(await sql.query("insert into items values ($1, $2, $3, $4, $5, $6) returning *", Object.values(item)), [item]);
  assert.deepEqual(await sql.query("select $1::int, 2::int8", [null], { arrayMode: true }), [[null, "2"]]);
  const full = await sql.query("update items set name = null returning id", [], { fullResults: true });
  assert.deepEqual([full.command, full.rowCount, full.fields[0].name, full.fields[0].dataTypeID], ["UPDATE", 1, "id", 23]);

  const duplicate = { name: "NeonDbError", code: "23505", severity: "ERROR", table: "items", constraint: "items_pkey" };
  await assert.rejects(sql.transaction([sql`insert into items values (2)`, sql`insert into items values (1)`]), duplicate);
  await assert.rejects(sql`select nothing`, { code: "42703", position: "8" });
  await assert.rejects(neon(wrongPassword)`select 1`, { code: "28P01" });
  const modes = ["isolation", "read_only", "deferrable"].map((mode) => sql`select current_setting(${"transaction_" + mode})`);
  const options = { isolationLevel: "Serializable", readOnly: true, deferrable: true, arrayMode: true };
  const results = await sql.transaction([...modes, sql`select count(*) from items`], options);
  assert.deepEqual(results.flat(2), ["serializable", "on", "on", "1"]);

  const some = numbers.slice(0, 20);
  assert.deepEqual(await Promise.all(some.map(async (number) => (await sql`select ${number}::int as echo`)[0].echo)), some);
  await sql`drop table items`;
}

async function overWebSocket() {
  // The first query travels in one message with the login.
  const client = new Client({ connectionString });
  await client.connect();
  const long = "x".repeat(3 << 20);
  assert.equal((await client.query("select $1::text as long", [long])).rows[0].long, long);
  await client.query("begin; create table pairs (number int)");
  await assert.rejects(client.query("select 1 / 0"), { code: "22012" });
  await client.query("rollback");
  await client.end();

  for (const pipelineConnect of [false, "password"]) {
    neonConfig.pipelineConnect = pipelineConnect;
    const pool = new Pool({ connectionString, max: 5 });
    const echoes = await Promise.all(numbers.map((number) => pool.query("select $1::int as number", [number])));
    assert.deepEqual(echoes.map(({ rows }) => rows[0].number), numbers);
    await pool.end();
    const stranger = new Pool({ connectionString: wrongPassword });
    await assert.rejects(stranger.query("select 1"), { code: "28P01" });
    await stranger.end();
  }
}

// With a domain and port 443 the driver needs no settings. Only the port differs here.
async function atTheDefaultHost() {
  neonConfig.fetchEndpoint = (...parts) => defaultEndpoint(...parts).replace("/sql", `:${url.port}/sql`);
  neonConfig.wsProxy = `db.test:${url.port}/v2`;
  assert.equal(neonConfig.fetchEndpoint(url.hostname), `https://api.db.test:${url.port}/sql`);
  for (const poolQueryViaFetch of [true, false]) {
    neonConfig.poolQueryViaFetch = poolQueryViaFetch;
    const pool = new Pool({ connectionString });
    const { rows, viaNeonFetch = false } = await pool.query("select 1 as one");
    assert.deepEqual([rows, viaNeonFetch], [[{ one: 1 }], poolQueryViaFetch]);
    await pool.end();
  }
}

async function main() {
  await overHttp();
  await overWebSocket();
  if (url.hostname.endsWith(".db.test")) await atTheDefaultHost();
}

// A promise that never settles would otherwise end the program with success.
process.exitCode = 1;
main().then(() => (process.exitCode = 0));
