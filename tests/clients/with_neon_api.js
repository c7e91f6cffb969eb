// Calls every supported route with Neon's client library, on an organisation without projects, and compares each answer with the
// specification in that package. It needs NEON_API_HOST, NEON_API_KEY and PSQL.

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const { createApiClient } = require("@neondatabase/api-client");

const specification = require("yaml").parse(fs.readFileSync(require.resolve("@neondatabase/api-client/public-v2-for-users.gen.yaml"), "utf8"));
const client = createApiClient({ apiKey: process.env.NEON_API_KEY, baseURL: process.env.NEON_API_HOST, proxy: false });
const sql = (uri, statement) => execFileSync(process.env.PSQL, ["-XAtqw", "-d", uri, "-c", statement], { encoding: "utf8" }).trim();

// The required fields that docs/guides/move-from-neon.md lists as left out.
const LEFT_OUT = new Set([
  ...["active_time", "active_time_seconds", "compute_time_seconds", "cpu_used_sec", "data_storage_bytes_hour", "data_transfer_bytes"],
  ...["written_data_bytes", "consumption_period_start", "consumption_period_end", "branch_logical_size_limit"],
  ...["branch_logical_size_limit_bytes", "active_seconds_limit", "projects_limit", "branches_limit", "max_autoscaling_limit", "plan"],
  ...["managed_by", "image", "last_name", "email", "geo_lat", "geo_long", "creation_source", "updated_at", "state_changed_at"],
  ...["Role.created_at", "Database.created_at", "Database.id", "ProjectListItem.pg_version"],
]);

function check(schema, value, place, name) {
  if (schema.$ref) {
    const target = schema.$ref.split("/").slice(1).reduce((part, key) => part[key], specification);
    return check(target, value, place, schema.$ref.split("/").pop());
  }
  if (schema.content) return check(schema.content["application/json"].schema, value, place, name);
  if (schema.allOf) return schema.allOf.forEach((part) => check(part, value, place, name));
  const type = Array.isArray(value) ? "array" : schema.type === "integer" && Number.isInteger(value) ? "integer" : typeof value;
  assert.equal(type, schema.type ?? type, place);
  if (schema.enum) assert.ok(schema.enum.includes(value), `${place} is ${value}`);
  if (schema.pattern) assert.match(value, new RegExp(schema.pattern), place);
  if (schema.format === "uuid") assert.match(value, /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/, place);
  if (schema.format === "date-time") assert.ok(Date.parse(value) > 0, place);
  if (schema.items) value.forEach((item) => check(schema.items, item, `${place}[]`));
  for (const field of schema.required ?? []) {
    assert.ok(field in value || LEFT_OUT.has(field) || LEFT_OUT.has(`${name}.${field}`), `${place} lacks ${field}`);
  }
  for (const [field, inner] of Object.entries(schema.properties ?? {})) if (field in value) check(inner, value[field], `${place}.${field}`);
}

const routes = Object.values(specification.paths).flatMap(Object.values);
const api = new Proxy(client, {
  get: (_, name) => async (...given) => {
    const { status, data } = await client[name](...given).catch(({ response, message }) => {
      throw Object.assign(new Error(`${name}: ${response?.data.message ?? message}`), { status: response?.status });
    });
    const described = routes.find((route) => route.operationId?.toLowerCase() === name.toLowerCase()).responses[status];
    assert.ok(described, `${name} has no status ${status}`);
    if (status !== 204) check(described, data, name);
    return data;
  },
});

async function projects() {
  const [organisation] = (await api.getCurrentUserOrganizations()).organizations;
  assert.equal((await api.getOrganization(organisation.id)).name, organisation.name);
  await api.getCurrentUserInfo();
  const [{ region_id }] = (await api.getActiveRegions({})).regions;
  const default_endpoint_settings = { suspend_timeout_seconds: -1 };
  const branch = { name: "production", database_name: "shop" };
  const made = await api.createProject({ project: { name: "shop", org_id: organisation.id, region_id, branch, default_endpoint_settings } });
  assert.deepEqual([made.roles[0].name, made.endpoints[0].suspend_timeout_seconds], ["shop_owner", -1]);
  assert.equal(sql(made.connection_uris[0].connection_uri, "select current_setting('server_version_num')::int / 10000"), `${made.project.pg_version}`);
  const other = (await api.createProject({ project: {} })).project;

  const pages = [];
  for (let cursor; pages.at(-1)?.length !== 0; ) {
    const page = await api.listProjects({ limit: 1, cursor });
    pages.push(page.projects.map((project) => project.id));
    cursor = page.pagination?.cursor;
  }
  assert.deepEqual(pages, [[made.project.id], [other.id], []]);
  assert.deepEqual([(await api.listProjects({ search: "SHO" })).projects.length, (await api.listSharedProjects({})).projects], [1, []]);
  await api.updateProject(other.id, { project: { history_retention_seconds: 3600 } });
  assert.equal((await api.getProject(other.id)).project.history_retention_seconds, 3600);
  await api.deleteProject(other.id);
  assert.equal((await api.listProjects({ recoverable: true })).projects[0].id, other.id);
  assert.equal((await api.recoverProject(other.id)).branches.length, 1);

  assert.equal((await api.getProjectOperation(made.project.id, made.operations[0].id)).operation.status, "finished");
  await assert.rejects(api.getProjectOperation(other.id, made.operations[0].id), { status: 404 });
  const { operations, pagination } = await api.listProjectOperations({ projectId: made.project.id, limit: 1 });
  assert.deepEqual(operations, made.operations);
  assert.deepEqual((await api.listProjectOperations({ projectId: made.project.id, ...pagination })).operations, []);
  return { projectId: made.project.id, main: made.branch.id, uri: made.connection_uris[0].connection_uri };
}

async function branches({ projectId, main, uri }) {
  const then = sql(uri, `create table t as select 1 id; commit; select to_json(clock_timestamp()) #>> '{}'`);
  sql(uri, "insert into t values (2); create index on t(id)");
  const bare = await api.createProjectBranch(projectId);
  assert.deepEqual([bare.branch.parent_id, bare.endpoints, bare.connection_uris], [main, [], undefined]);
  const endpoints = [{ type: "read_only" }, { type: "read_write", autoscaling_limit_max_cu: 1 }];
  const past = await api.createProjectBranch(projectId, { branch: { name: "past", parent_timestamp: then }, endpoints });
  const [branchId, [{ connection_uri, connection_parameters }]] = [past.branch.id, past.connection_uris];
  assert.deepEqual([sql(connection_uri, "table t"), connection_parameters.password], ["1", new URL(uri).password]);

  const first = await api.listProjectBranches({ projectId, sort_by: "name", sort_order: "asc", limit: 2 });
  const second = await api.listProjectBranches({ projectId, sort_by: "name", sort_order: "asc", cursor: first.pagination.next });
  assert.deepEqual([...first.branches, ...second.branches].map((it) => it.id), [bare.branch.id, branchId, main]);
  assert.deepEqual([second.pagination.next, (await api.countProjectBranches({ projectId, search: "p" })).count >= 2], [undefined, true]);

  assert.match((await api.getProjectBranchSchema({ projectId, branchId: bare.branch.id, db_name: "shop" })).sql, /CREATE INDEX/);
  assert.doesNotMatch((await api.getProjectBranchSchema({ projectId, branchId: main, db_name: "shop", timestamp: then })).sql, /INDEX/);
  assert.match((await api.getProjectBranchSchemaComparison({ projectId, branchId, db_name: "shop" })).diff, /^-CREATE INDEX/m);
  assert.equal((await api.getProjectBranchSchemaComparison({ projectId, branchId, db_name: "shop", base_timestamp: then })).diff, "");
  assert.equal((await api.countProjectBranches({ projectId })).count, 3);

  sql(connection_uri, "insert into t values (10)");
  const child = (await api.createProjectBranch(projectId, { branch: { parent_id: branchId }, endpoints: [endpoints[1]] }));
  await assert.rejects(api.restoreProjectBranch(projectId, branchId, { source_branch_id: main }), /preserve_under_name/);
  await assert.rejects(api.restoreProjectBranch(projectId, branchId, { source_branch_id: bare.branch.id }), /source_branch_id/);
  const reset = await api.restoreProjectBranch(projectId, branchId, { source_branch_id: main, preserve_under_name: "kept" });
  assert.equal((await api.getProjectBranch(projectId, reset.branch.parent_id)).branch.name, "kept");
  const kept = await api.createProjectEndpoint(projectId, { endpoint: { branch_id: reset.branch.parent_id, type: "read_write" } });
  const ofKept = await api.getConnectionUri({ projectId, endpoint_id: kept.endpoint.id, database_name: "shop", role_name: "shop_owner" });
  const sums = [connection_uri, ofKept.uri, child.connection_uris[0].connection_uri].map((it) => sql(it, "select sum(id) from t"));
  assert.deepEqual(sums, ["3", "11", "11"]);

  const { id } = bare.branch;
  assert.equal((await api.restoreProjectBranch(projectId, id, { source_branch_id: main, preserve_under_name: "unused" })).operations.length, 2);
  for (const value of [true, false]) await api.updateProjectBranch(projectId, id, { branch: { protected: value } });
  await api.deleteProjectBranch({ projectId, branchId: id });
  assert.equal(await api.deleteProjectBranch({ projectId, branchId: id }), "");
  assert.equal((await api.recoverProjectBranch(projectId, id)).branch.id, id);
  assert.equal((await api.setDefaultProjectBranch(projectId, id)).branch.default, true);
}

async function endpoints({ projectId, main }) {
  const { id } = (await api.createProjectEndpoint(projectId, { endpoint: { branch_id: main, type: "read_only" } })).endpoint;
  const types = (await api.listProjectBranchEndpoints(projectId, main)).endpoints.map((it) => it.type);
  assert.deepEqual(types, ["read_write", "read_only"]);
  const timeout = async (suspend_timeout_seconds) =>
    (await api.updateProjectEndpoint(projectId, id, { endpoint: { suspend_timeout_seconds } })).endpoint.suspend_timeout_seconds;
  assert.deepEqual([await timeout(60), await timeout(0)], [60, -1]);
  for (const [action, state] of [["start", "active"], ["restart", "active"], ["suspend", "idle"]]) {
    await api[`${action}ProjectEndpoint`](projectId, id);
    assert.equal((await api.getProjectEndpoint(projectId, id)).endpoint.current_state, state);
  }
  await api.deleteProjectEndpoint(projectId, id);
  assert.ok((await api.listProjectEndpoints(projectId)).endpoints.every((it) => it.id !== id));
}

async function catalog({ projectId, main, uri }) {
  const { password } = (await api.createProjectBranchRole(projectId, main, { role: { name: "reports" } })).role;
  assert.equal((await api.getProjectBranchRolePassword(projectId, main, "reports")).password, password);
  const renewed = (await api.resetProjectBranchRolePassword(projectId, main, "reports")).role.password;
  await api.createProjectBranchRole(projectId, main, { role: { name: "team", no_login: true } });
  await assert.rejects(api.getProjectBranchRolePassword(projectId, main, "team"), { status: 412 });
  await api.createProjectBranchDatabase(projectId, main, { database: { name: "first", owner_name: "shop_owner" } });
  await api.updateProjectBranchDatabase(projectId, main, "first", { database: { name: "stats", owner_name: "reports" } });
  assert.equal((await api.getProjectBranchDatabase(projectId, main, "stats")).database.owner_name, "reports");
  const pooled = await api.getConnectionUri({ projectId, branch_id: main, database_name: "stats", role_name: "reports", pooled: true });
  assert.deepEqual([new URL(pooled.uri).password, /-pooler/.test(pooled.uri), renewed === password], [renewed, true, false]);
  assert.equal(sql(pooled.uri, "create role helper; select 1"), "1");
  await api.deleteProjectBranchDatabase(projectId, main, "stats");
  await api.deleteProjectBranchRole(projectId, main, "team");
  assert.equal(await api.deleteProjectBranchRole(projectId, main, "team"), "");
  await assert.rejects(api.getProjectBranchRole(projectId, main, "team"), { status: 404 });
  const lists = [(await api.listProjectBranchRoles(projectId, main)).roles, (await api.listProjectBranchDatabases(projectId, main)).databases];
  assert.deepEqual(lists.flat().map((it) => it.name), ["helper", "reports", "shop_owner", "shop"]);
  assert.equal(sql(uri, "select count(*) from t"), "2");
}

projects().then(async (shop) => {
  for (const part of [branches, endpoints, catalog]) await part(shop);
});
