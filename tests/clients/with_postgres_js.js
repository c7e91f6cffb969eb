// Uses postgres.js on the empty database in DATABASE_URL.

const assert = require("node:assert/strict");
const { Readable } = require("node:stream");
const { text } = require("node:stream/consumers");
const { pipeline } = require("node:stream/promises");

const range = (length) => [...Array(length).keys()];
const value = async (query) => (await query.values())[0][0];

async function onSixConnections(sql, work) {
  const connections = await Promise.all(range(6).map(() => sql.reserve()));
  await Promise.all(connections.map(work));
  connections.forEach((connection) => connection.release());
}

// postgres.js prepares every statement, and pipelines queries when all of its ten connections are busy.
async function pipelineThroughThePool(sql) {
  const kinds = [
    [(n) => sql`select ${n}::int + 1`, (n) => n + 1],
    [(n) => sql`select ${`ü${n}`}::text`, (n) => `ü${n}`],
    [(n) => sql`insert into items values (${n}) returning -n`, (n) => 0 - n],
    [(n) => sql`select ${n}::int / 0`, () => "22012"],
  ];
  const answers = await Promise.all(range(600).map((n) => value(kinds[n % 4][0](n)).catch((error) => error.code)));
  assert.deepEqual(answers, range(600).map((n) => kinds[n % 4][1](n)));
  assert.equal(await value(sql`select count(*)::int from items`), 150);
}

async function transact(sql, me) {
  await sql.begin(async (sql) => {
    await sql`insert into items values (${1000 + me})`;
    const undone = sql.savepoint((sql) => [sql`delete from items where n = ${1000 + me}`, sql`select 1 / 0`]);
    await assert.rejects(undone, { code: "22012" });
  });
  assert.equal(await value(sql`select count(*)::int from items where n = ${1000 + me}`), 1);
  // Outside a transaction, a cursor is a portal that stays open because the driver sends Flush instead of Sync.
  const seen = [];
  for await (const rows of sql`select generate_series(0, 49) + ${me}::int as n`.cursor(7)) seen.push(...rows);
  assert.deepEqual(seen, range(50).map((n) => ({ n: n + me })));
}

async function set(sql, me) {
  await sql.unsafe(`set app.me = ${me}`);
  for (const _ of range(30)) assert.equal(await value(sql`select current_setting('app.me')`), `${me}`);
}

async function keepState(sql, me) {
  await sql`create temporary table scratch (owner int, n int)`;
  const lines = range(1000).map((n) => `${me}\t${n}\n`);
  await pipeline(Readable.from(lines), await sql`copy scratch from stdin`.writable());
  assert.equal(await text(await sql`copy scratch to stdout`.readable()), lines.join(""));
  await sql`drop table scratch`;
  for (const _ of range(10)) {
    // The read is sent before the lock is granted.
    const [, n] = await Promise.all([value(sql`select pg_advisory_lock(5)`), value(sql`select n from counter`)]);
    await sql`update counter set n = ${n + 1}`;
    assert.equal(await value(sql`select pg_advisory_unlock(5)`), true);
  }
}

async function main() {
  // The package is an ES module, and `import` does not search NODE_PATH.
  const { default: postgres } = await import(require.resolve("postgres"));
  const sql = postgres(process.env.DATABASE_URL);
  await sql`create table items (n int); create table counter as select 0 as n; create table shapes as select 1 as a`.simple();
  await onSixConnections(sql, set);
  await pipelineThroughThePool(sql);
  await Promise.all(range(10).map((me) => transact(sql, me)));

  // postgres.js prepares a statement again when Postgres says that its columns have changed.
  const shapes = () => Promise.all(range(10).map(async () => (await sql`select * from shapes`)[0]));
  assert.deepEqual(await shapes(), Array(10).fill({ a: 1 }));
  await sql`alter table shapes alter a type text, add b int default 2`;
  assert.deepEqual(await shapes(), Array(10).fill({ a: "1", b: 2 }));

  const bystander = value(sql`select 1 from pg_sleep(1)`);
  await assert.rejects(sql`select pg_sleep(30)`.signal(AbortSignal.timeout(500)), { code: "57014" });
  assert.equal(await bystander, 1);

  await onSixConnections(sql, keepState);
  assert.equal(await value(sql`select n from counter`), 60);
  const heard = new Promise((resolve) => sql.listen("news", resolve, () => sql.notify("news", "hello")));
  assert.equal(await heard, "hello");
  await sql.end();
}

// A promise that never settles would otherwise end the program with success.
process.exitCode = 1;
main().then(() => (process.exitCode = 0));
