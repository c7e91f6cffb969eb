//! The files that say what an endpoint may do, and who may connect to it. The endpoint can read them, but not change them.
//!
//! They are a client's credentials (`ironpage_auth::credentials`), a pg_hba.conf, and perhaps a certificate of the user's or a list of
//! allowed extensions.

use super::endpoint::{Endpoint, HBA_FILE, RULES_FILE};
use super::hba::{self, HOSTED};
use super::settings::Machine;
use super::{registry, signal};
use crate::mutex::lock;
use ironpage_auth::credentials::{AUTHORITIES, IDENTITY, POSTGRES_IDENTITY, SIGNING_KEY, TOKEN, TOKEN_KEYS};
use ironpage_auth::renewal::{self, LIFE};
use ironpage_auth::token::{self, Signer, Verifier};
use ironpage_auth::{Claims, Scope};
use ironpage_endpoint::api::{Api, ApiCode, Branch};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::place::Place;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error, Result, lease, progress};
use ironpage_layout::TenantId;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

/// How long the pageserver may take to say what a branch is.
const PATIENCE: Duration = Duration::from_secs(2);

/// One name on each line. `compute-ext/shim/owner_extensions.c` reads it at each command.
const ALLOWED_EXTENSIONS: &str = "allowed-extensions";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renew {
    Now,
    /// If the token is old, or no longer fits the branch.
    IfDue,
    /// If the token is old. This does not ask the pageserver.
    IfOld,
}

/// An endpoint's directory of these files.
pub struct Access {
    dir: PathBuf,
    /// Postgres accepts a key that its group can read only if root owns it (check_ssl_key_file_permissions, be-secure-common.c).
    mode: u32,
}

impl Access {
    /// Creates the directory if it is missing.
    pub fn open(machine: &Machine, endpoint: &Endpoint) -> Result<Access> {
        Access::at(machine.access_dir(endpoint), &machine.owner_of(endpoint)?)
    }

    /// The same for any directory that `owner` shall read.
    pub fn at(dir: PathBuf, owner: &Owner) -> Result<Access> {
        DirBuilder::new().recursive(true).mode(0o755).create(&dir).at("create directory", &dir)?;
        let (mode, dir_mode) = if owner.ids().is_some() { (0o640, 0o2750) } else { (0o600, 0o700) };
        // New files get the directory's group.
        if let Some((_, group)) = owner.ids() {
            give_to_group(&dir, group)?;
        }
        fs::set_permissions(&dir, Permissions::from_mode(dir_mode)).at("change the mode of", &dir)?;
        Ok(Access { dir, mode })
    }

    /// A directory whose owner and mode stay as they are. Its files get `mode`.
    pub(crate) fn in_place(dir: PathBuf, mode: u32) -> Access {
        Access { dir, mode }
    }

    /// Returns whether the file has changed.
    pub fn put(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let path = self.dir.join(name);
        let is_new = !fs::read(&path).is_ok_and(|there| there == bytes);
        if is_new {
            files::replace(&path, bytes, self.mode, Lasting::Durable)?;
        }
        Ok(is_new)
    }

    /// Our own rules change when the cluster gets TLS, so the file is made anew each time.
    pub fn write_hba(&self, machine: &Machine, endpoint: &Endpoint) -> Result<()> {
        if endpoint.hosted.is_some() {
            return self.put(HBA_FILE, HOSTED.as_bytes()).map(drop);
        }
        let path = self.dir.join(RULES_FILE);
        let rules = endpoint.remote.as_ref().map(|_| fs::read_to_string(&path).at("read", &path)).transpose()?;
        self.put(HBA_FILE, hba::complete(machine, &rules.unwrap_or_default()).as_bytes()).map(drop)
    }

    /// Signs a new token with the key in `source`, unless the present one is fresh and has this scope and this machine.
    pub(crate) fn renew_token(&self, source: &Path, scope: Scope, machine: Option<u64>, renew: Renew) -> Result<()> {
        let now = SystemTime::now();
        let is_current = |claims: Claims| renewal::is_fresh(&claims, &scope, now) && claims.machine == machine;
        if renew == Renew::Now || !claims_in(&self.dir).is_some_and(is_current) {
            read(source, SIGNING_KEY)?;
            let token = Signer::read(&source.join(SIGNING_KEY))?.sign(&Claims { scope, expires: now + LIFE, machine })?;
            self.put(TOKEN, format!("{token}\n").as_bytes())?;
        }
        Ok(())
    }
}

/// Sets the group of a directory and of its files. In a copy of a cluster, they still have a group of the original.
fn give_to_group(dir: &Path, group: u32) -> Result<()> {
    lchown(dir, None, Some(group)).at("change the group of", dir)?;
    for entry in fs::read_dir(dir).at("list", dir)? {
        let entry = entry.at("list", dir)?;
        let path = entry.path();
        match entry.metadata().and_then(|file| if file.gid() == group { Ok(()) } else { lchown(&path, None, Some(group)) }) {
            // Another process has renamed its temporary file meanwhile.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            changed => changed.at("change the group of", &path)?,
        }
    }
    Ok(())
}

/// The claims of the endpoint's token, if it has one with a valid signature.
pub fn claims(machine: &Machine, endpoint: &Endpoint) -> Option<Claims> {
    claims_in(&machine.access_dir(endpoint))
}

fn claims_in(dir: &Path) -> Option<Claims> {
    let read = |name: &str| fs::read_to_string(dir.join(name)).ok();
    Verifier::parse(&read(TOKEN_KEYS)?)?.open(read(TOKEN)?.trim().as_bytes()).ok()
}

/// Prepares a start. Without the signer, a token that is still valid will do.
pub(crate) fn prepare(machine: &Machine, endpoint: &Endpoint) -> Result<()> {
    match refresh(machine, endpoint, Renew::IfDue) {
        Err(error)
            if claims(machine, endpoint).is_some_and(|claims| {
                claims.expires > SystemTime::now() && claims.machine.is_none_or(|id| holder(machine, endpoint) == Some(id))
            }) =>
        {
            progress::line(&format!("warning: endpoint {} starts with the token that it has: {error}", endpoint.name));
            Ok(())
        }
        done => done,
    }
}

/// Brings the files up to date.
pub fn refresh(machine: &Machine, endpoint: &Endpoint, renew: Renew) -> Result<()> {
    let Some(source) = machine.credentials.clone() else { return Ok(()) };
    if machine.deputy.is_none() && machine.paths(endpoint).socket_dir().is_none() {
        return Err(Error::Refused(format!(
            "with TLS, only its unix socket lets you into endpoint '{}' without a password, and the path of that would be too \
             long: choose a shorter name, or a shorter --dir",
            endpoint.name
        )));
    }
    let (access, old) = (Access::open(machine, endpoint)?, claims(machine, endpoint));
    access.write_hba(machine, endpoint)?;
    write_allowed_extensions(machine, endpoint)?;
    for public in [AUTHORITIES, TOKEN_KEYS] {
        access.put(public, &read(&source, public)?)?;
    }
    // The scheduler sends the token.
    if machine.member.is_some() {
        return Ok(());
    }
    let had_identity = access.dir.join(IDENTITY).exists();
    // With this key, the superuser of a hosted endpoint could pass for the machine.
    if endpoint.hosted.is_none() && access.put(IDENTITY, &read(&source, POSTGRES_IDENTITY)?)? && had_identity {
        signal::reload(machine, endpoint)?;
    }
    let asked = if renew == Renew::IfOld { Ok(None) } else { scope(machine, endpoint) };
    // The old scope stays while the pageserver is away, and for a branch that was renamed over HTTP.
    let scope = match (asked, &old) {
        (Ok(Some(scope)), _) => scope,
        (_, Some(old)) => old.scope.clone(),
        (Ok(None), None) => return Ok(()),
        (Err(error), None) => return Err(error),
    };
    access.renew_token(&source, scope, holder(machine, endpoint), renew)
}

/// The machine that runs the endpoint.
fn holder(machine: &Machine, endpoint: &Endpoint) -> Option<u64> {
    let elsewhere = endpoint.hosted.as_ref().and_then(|record| record.elsewhere());
    elsewhere.map(|assignment| assignment.machine.0).or_else(|| registry::id_of_host(machine))
}

/// Writes the list from the stored record, so that a start with an older record in hand does not bring an old list back.
pub(crate) fn write_allowed_extensions(machine: &Machine, endpoint: &Endpoint) -> Result<()> {
    static WRITING: Mutex<()> = Mutex::new(());
    let Some(record) = &endpoint.hosted else { return Ok(()) };
    let _writing = lock(&WRITING);
    let Some(ownership) = machine.records().read(record.id())?.and_then(|record| record.definition.ownership) else {
        return Ok(());
    };
    let lines: String = ownership.allowed_extensions.iter().map(|name| format!("{name}\n")).collect();
    Access::open(machine, endpoint)?.put(ALLOWED_EXTENSIONS, lines.as_bytes()).map(drop)
}

/// Reads one of this machine's credentials.
pub(crate) fn read(source: &Path, name: &str) -> Result<Vec<u8>> {
    let path = source.join(name);
    fs::read(&path).at("read", &path).map_err(|error| match error.is_not_found() {
        true => {
            let way_out = "a machine that runs endpoints needs what `ironpage certs issue NAME --signer` makes".into();
            Error::Missing { what: path.display().to_string(), way_out }
        }
        false => error,
    })
}

/// Whether the pageserver can be asked for scopes.
pub fn is_answered(machine: &Machine) -> bool {
    Api::with_patience(machine.pageserver_http.clone(), PATIENCE).ping().is_ok()
}

/// The scope that the endpoint's token needs now. `None` if its branch is not found.
fn scope(machine: &Machine, endpoint: &Endpoint) -> Result<Option<Scope>> {
    let api = Api::with_patience(machine.pageserver_http.clone(), PATIENCE);
    if let Some(point) = endpoint.point() {
        let (name, of) = (lease::snapshot_name(&endpoint.name)?, token::PointInTime { timeline: point.timeline, lsn: point.lsn });
        return Ok(api.find_tenant(&endpoint.tenant)?.map(|it| Scope::Snapshot(token::Snapshot { tenant: it.id, name, of })));
    }
    match Place::find(&api, &endpoint.tenant, None, &endpoint.branch) {
        Err(Error::Api { code: ApiCode::NotFound, .. }) => Ok(None),
        Ok(Place { tenant, branch }) if endpoint.is_replica() => {
            let replica = token::Replica { tenant, name: branch.name, timeline: branch.id, endpoint: endpoint.name.clone() };
            Ok(Some(Scope::Replica(replica)))
        }
        found => found.and_then(|place| scope_of(&api, place.tenant, &place.branch)).map(Some),
    }
}

/// The token scope for the endpoint that writes to `branch`.
pub fn scope_of(api: &Api, tenant: TenantId, branch: &Branch) -> Result<Scope> {
    // The first start copies the WAL before the branch point from the nearest ancestor that has safekeepers.
    let mut source = branch.clone();
    while let Some(ancestor) =
        source.ancestor_id.filter(|_| source.safekeepers.is_empty() && source.start_lsn == branch.start_lsn)
    {
        source = api.ancestor(tenant, ancestor)?;
    }
    let inherits = (source.id != branch.id).then_some(token::PointInTime { timeline: source.id, lsn: branch.start_lsn });
    Ok(Scope::Branch(token::Branch { tenant, name: branch.name.clone(), timeline: branch.id, inherits }))
}
