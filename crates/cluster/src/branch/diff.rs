//! `branch diff`: compares the schemas of two branches, as pg_dumpall writes them, and makes a unified diff.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::{connstr, endpoint, place};
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_agent::machine::shutdown;
use ironpage_endpoint::api::Branch;
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::dump::{TIME_ZONE, comparable};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::random::random;
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::{Error as EndpointError, interrupts, lease, progress};
use ironpage_layout::Major;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// How long a temporary endpoint may take to stop.
const STOP_PATIENCE: Duration = Duration::from_secs(60);

pub fn diff(dir: &Path, tenant: &str, [a, b]: [&str; 2], user: &str) -> Result<Difference> {
    let cluster = Cluster::open(dir)?;
    let signals = interrupts::catch()?;
    // Look for both branches before anything is started.
    let branches = [place::find(&cluster, tenant, a)?.branch, place::find(&cluster, tenant, b)?.branch];
    // pg_dumpall reads servers up to its own version.
    let newer = Major::supporting(branches[0].postgres_version.max(branches[1].postgres_version));
    let programs = Programs::of(newer.map_err(EndpointError::from)?)?;
    let schema = |branch| schema(dir, tenant, branch, user, &programs, &signals);
    compare(&cluster.run(), [a, b], [schema(&branches[0])?, schema(&branches[1])?])
}

pub struct Difference {
    pub same: bool,
    /// A unified diff.
    pub text: String,
}

/// The differences of two texts with these labels. Their files are in a private directory below `parent` meanwhile.
pub fn compare(parent: &Path, [a, b]: [&str; 2], texts: [String; 2]) -> Result<Difference> {
    let scratch = tempfile::Builder::new().prefix("diff-").permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
    let scratch = scratch.at("create directory", parent)?;
    let dumps = ["0", "1"].map(|name| scratch.path().join(name));
    dumps.iter().zip(texts).try_for_each(|(dump, text)| fs::write(dump, text).at("write", dump))?;
    let mut command = Command::new("diff");
    command.arg("-u").args(["--label", a, "--label", b]).args(&dumps).stdin(Stdio::null()).stderr(Stdio::inherit());
    let output = command.output().map_err(|source| EndpointError::Program { program: "diff".into(), source })?;
    let same = match output.status.code() {
        Some(0) => true,
        Some(1) => false,
        _ => return Err(Error::Refused(format!("diff failed ({})", output.status))),
    };
    Ok(Difference { same, text: String::from_utf8_lossy(&output.stdout).into() })
}

/// The schemas of all databases of a branch, from the endpoint that runs on it or else from a temporary one.
fn schema(dir: &Path, tenant: &str, branch: &Branch, user: &str, programs: &Programs, signals: &Signals) -> Result<String> {
    let cluster = Cluster::open(dir)?;
    if let Some(endpoint) = connstr::serving(&cluster, tenant, &branch.name) {
        return dump(&cluster, endpoint, user, programs);
    }
    let temporary = Temporary::start(dir, tenant, branch, programs, signals)?;
    let text = dump(&temporary.cluster, &temporary.endpoint, user, programs);
    temporary.end()?;
    text
}

/// The arguments with which psql prints what a dump of the current database leaves out.
pub const EXTENSION_VERSIONS: [&str; 2] = [
    "-XAtc",
    "SELECT pg_catalog.format('-- Extension %I, version %s', extname, extversion) FROM pg_catalog.pg_extension ORDER BY extname",
];

/// The same for the databases of initdb, which a dump does not create, and for the settings of all roles.
pub const SYSTEM_DATABASES: [&str; 4] = [
    "-XAtqc",
    "SET search_path = pg_catalog",
    "-c",
    "WITH own AS (SELECT * FROM pg_database WHERE datname IN ('postgres', 'template0', 'template1')) \
     SELECT format('-- Database %I: owner %s, privileges %s, connection limit %s, comment %L', datname, datdba::regrole, datacl, \
         datconnlimit, shobj_description(oid, 'pg_database')) FROM own \
     UNION ALL SELECT format('-- Role %s in database %s: %s', coalesce(nullif(setrole, 0)::regrole::text, 'ALL'), \
         coalesce(datname, 'ALL'), setting) \
       FROM pg_db_role_setting LEFT JOIN own ON own.oid = setdatabase, unnest(setconfig) setting \
       WHERE datname IS NOT NULL OR setrole = 0 AND setdatabase = 0 ORDER BY 1",
];

fn dump(cluster: &Cluster, endpoint: &Endpoint, user: &str, programs: &Programs) -> Result<String> {
    let run = |name: &str, database: &str, arguments: &[&str]| {
        let program = programs.postgres(name);
        let mut command = Command::new(&program);
        connstr::connect(command.args(arguments).arg("-w"), cluster, endpoint, user);
        let output = command.env("PGDATABASE", database).envs([TIME_ZONE]).stdin(Stdio::null()).output();
        let output = output.map_err(|source| EndpointError::Program { program, source })?;
        if !output.status.success() {
            return Err(EndpointError::Endpoint(format!(
                "{name} of endpoint '{}' failed as user '{user}' (--user names another), {}: {}",
                endpoint.name,
                output.status,
                String::from_utf8_lossy(&output.stderr).trim_end()
            )));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    // Tablespaces lie inside the endpoint's directory, so their paths always differ.
    let mut text = comparable(&run("pg_dumpall", "postgres", &["--schema-only", "--no-role-passwords", "--no-tablespaces"])?);
    text += &run("psql", "postgres", &SYSTEM_DATABASES)?;
    let databases = "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1";
    for database in run("psql", "postgres", &["-XAt0c", databases])?.split_terminator('\0') {
        text += &format!("-- Extensions of database {}\n{}", printable(database), run("psql", database, &EXTENSION_VERSIONS)?);
    }
    Ok(text)
}

/// A read-only endpoint for this command alone. It can show a branch that nobody may write to, and it leaves no trace in any
/// history.
struct Temporary {
    cluster: Cluster,
    endpoint: Endpoint,
}

impl Temporary {
    fn start(dir: &Path, tenant: &str, branch: &Branch, programs: &Programs, signals: &Signals) -> Result<Temporary> {
        let mut suffix = [0; 4];
        random(&mut suffix)?;
        let name = format!("diff-{:08x}", u32::from_le_bytes(suffix));
        progress::line(&format!(
            "no endpoint runs on {}: starting a read-only one to read its schema",
            branch_in_words(tenant, &branch.name)
        ));
        let (mut cluster, lock) = Cluster::locked(dir)?;
        let mut endpoint = cluster.endpoint_for(&name, tenant, &branch.name)?;
        let snapshot = lease::create(&cluster.api(), tenant, &name, &branch.id.to_string(), None)?;
        endpoint.at = Some(ironpage_endpoint::View::At(lease::point_of(&snapshot.branch)?));
        cluster.update_endpoint(&endpoint);
        cluster.save()?;
        drop(lock);
        let temporary = Temporary { cluster, endpoint };
        match endpoint::start(&temporary.cluster, &temporary.endpoint, programs, signals) {
            Ok(_) => Ok(temporary),
            Err(error) => {
                // Report the first failure, not one of the cleanup.
                let _ = temporary.end();
                Err(error)
            }
        }
    }

    fn end(self) -> Result<()> {
        shutdown::stop(&self.cluster.machine(), &self.endpoint, Stop::Fast, STOP_PATIENCE)?;
        lease::release_of_stopped(&self.cluster.machine().specification(&self.endpoint));
        let (mut cluster, _lock) = Cluster::locked(&self.cluster.dir)?;
        cluster.forget_endpoints(|endpoint| endpoint.name == self.endpoint.name)
    }
}
