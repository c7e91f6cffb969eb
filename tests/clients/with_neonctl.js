// Runs neonctl as a script would, on an organisation without projects. It needs NEON_API_HOST, NEON_API_KEY and PSQL.

const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");

const home = fs.mkdtempSync(path.join(os.tmpdir(), "neonctl-"));
process.on("exit", () => fs.rmSync(home, { recursive: true }));
const { NEON_API_HOST: host, ...env } = process.env;

function spawn(line) {
  const own = ["--api-host", host, "--no-analytics", "--no-color", "--config-dir", home, "--context-file", path.join(home, ".neon")];
  const program = path.join(env.NODE_PATH, "neonctl/bin/cli.js");
  return spawnSync("node", [program, ...line.split(" "), ...own], { encoding: "utf8", cwd: home, env: { ...env, CI: "true" } });
}

function text(line) {
  const { status, stdout, stderr } = spawn(line);
  assert.equal(status, 0, `${line}: ${stderr}`);
  return stdout.trim();
}

const json = (line) => JSON.parse(text(`${line} -o json`));
const names = (line) => json(line).map((item) => item.name);

function refused(line, words) {
  const { status, stderr } = spawn(line);
  assert.ok(status !== 0 && stderr.includes(words), `${line}: ${status} ${stderr}`);
}

const psql = (uri, statement) => spawnSync(env.PSQL, ["-XAtqw", "-d", uri, "-c", statement], { encoding: "utf8" });

function sql(uri, statement) {
  const { status, stdout, stderr } = psql(uri, statement);
  assert.equal(status, 0, `${statement}: ${stderr}`);
  return stdout.trim();
}

assert.match(text("me"), /Login/);
assert.equal(names("orgs list").length, 1);
const { project, connection_uris: [{ connection_uri: main }] } = json("projects create --name shop --cu 0.25-1");
assert.equal(sql(main, "create table orders as select 1 id; select current_user, current_database()"), "neondb_owner|neondb");
assert.match(text("projects list"), /shop/);
assert.equal(json(`projects update ${project.id} --name store`).name, "store");
assert.equal(json(`projects get ${project.id}`).default_endpoint_settings.autoscaling_limit_min_cu, 0.25);
refused("projects create --region-id aws-us-east-1", "project.region_id");
refused(`projects update ${project.id} --enable-logical-replication --yes`, "wal_level=logical");

// neonctl finds the only project by itself, and builds these connection strings from an endpoint's host.
const { branch } = json("branches create --name preview/pr-1 --suspend-timeout 600");
const preview = text(`connection-string ${branch.id}`);
assert.equal(sql(text("connection-string preview/pr-1 --pooled"), "table orders"), "1");
assert.deepEqual(names("branches list"), ["preview/pr-1", "main"]);
assert.match(text("branches list"), /\[default\] main/);
assert.match(psql(text("connection-string main@0/1000000"), "select").stderr, /create a branch at that point/);
assert.equal(sql(json("branches create --name empty --schema-only").connection_uris[0].connection_uri, "select count(*) from orders"), "0");

const before = sql(preview, "insert into orders values (2); commit; select pg_current_wal_flush_lsn()");
sql(preview, "alter table orders add note text; insert into orders values (3)");
assert.match(text("branches schema-diff preview/pr-1 ^parent"), /^\+ +note text/m);
assert.match(text(`branches schema-diff preview/pr-1 ^self@${before}`), /^- +note text/m);
assert.match(text("diff main --branch preview/pr-1"), /note text/);
assert.match(text(`branches restore preview/pr-1 ^self@${before} --preserve-under-name with-notes`), /Backup branch[^]*with-notes/);
assert.equal(sql(preview, "select sum(id) from orders"), "3");
text("branches reset preview/pr-1 --parent");
assert.equal(sql(preview, "select sum(id) from orders"), "1");

text("branches add-compute with-notes --type read_only --cu 0.5");
assert.equal(sql(text("connection-string with-notes"), "select sum(id), pg_is_in_recovery() from orders"), "6|t");
assert.equal(json("branches set-expiration with-notes --expires-at 2036-01-01T00:00:00Z").expires_at, "2036-01-01T00:00:00Z");
assert.equal(json("branches set-expiration with-notes").expires_at, undefined);
assert.equal(json("branches rename with-notes old").name, "old");
assert.equal(json("branches set-default old").default, true);
text("branches set-default main");

text("roles create --name reports");
text("databases create --name stats --owner-name reports");
assert.deepEqual([names("roles list"), names("databases list")], [["neondb_owner", "reports"], ["neondb", "stats"]]);
assert.equal(sql(text("connection-string --role-name reports --database-name stats"), "select current_user"), "reports");
text("databases delete stats");
text("roles delete reports");
assert.equal(json("operations list")[0].status, "finished");

text("ip-allow add 203.0.113.7");
assert.deepEqual(json("ip-allow list").IP_addresses, ["203.0.113.7"]);
for (const uri of [main, preview]) assert.notEqual(psql(uri, "select").status, 0);
assert.deepEqual(json("ip-allow remove 203.0.113.7").IP_addresses, []);

assert.equal(json(`branches delete ${branch.id}`).name, "preview/pr-1");
text(`projects delete ${project.id}`);
assert.match(text("projects list --recoverable-only"), /store/);
text(`projects recover ${project.id}`);
assert.equal(sql(main, "table orders"), "1");
