//! The files of a machine that has joined a cluster.
//!
//! ```text
//! DIR/machine.json            its own settings; written last by a join
//! DIR/control/machine.key     its key, which never leaves the machine
//! DIR/control/settings.json   the cluster's settings, as the scheduler last sent them
//! DIR/control/credentials/    made from those two
//! ```

use super::control::ControlSettings;
use super::secrets;
use super::settings::Machine;
use super::storage::{Places, daemons};
use ironpage_agent_wire::link::Caller;
use ironpage_agent_wire::machines::{ClusterSettings, MachineId, Relay, Role, Secret};
use ironpage_auth::ca;
use ironpage_auth::credentials::{AUTHORITIES, IDENTITY, TOKEN_KEYS};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result};
use ironpage_storage_client::Peer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub const FORMAT: u32 = 1;
pub const OWN_FILE: &str = "machine.json";
const PRIVATE_DIR: &str = "control";
const KEY_FILE: &str = "control/machine.key";
const CLUSTER_FILE: &str = "control/settings.json";
const CREDENTIALS_DIR: &str = "control/credentials";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnSettings {
    pub format: u32,
    pub name: String,
    pub roles: BTreeSet<Role>,
    pub relay: SocketAddr,
    pub proxy: Option<SocketAddr>,
    pub api: Option<SocketAddr>,
    pub compute_dir: PathBuf,
    pub first_user: u32,
    pub has_units: bool,
}

#[derive(Clone)]
pub struct Member {
    pub dir: PathBuf,
    pub own: OwnSettings,
    pub cluster: ClusterSettings,
}

impl Member {
    pub fn is_in(dir: &Path) -> bool {
        dir.join(OWN_FILE).exists() && !dir.join("cluster.json").exists()
    }

    pub fn open(dir: &Path) -> Result<Member> {
        let dir = fs::canonicalize(dir).at("find", dir)?;
        let own: OwnSettings = read(&dir, OWN_FILE)?;
        if own.format != FORMAT {
            let path = dir.join(OWN_FILE);
            return Err(Error::Refused(format!("{} has format {}, and this release reads {FORMAT}", path.display(), own.format)));
        }
        Ok(Member { cluster: read(&dir, CLUSTER_FILE)?, own, dir })
    }

    /// Whether a join has begun in this directory.
    pub fn has_key_in(dir: &Path) -> bool {
        dir.join(KEY_FILE).exists() || dir.join(CLUSTER_FILE).exists() && Member::is_in(dir)
    }

    /// Makes the machine's key, unless an earlier attempt has left one. Returns its public half, and the receipt for a join.
    pub fn prepare_key(dir: &Path) -> Result<(Vec<u8>, Secret)> {
        let private = dir.join(PRIVATE_DIR);
        DirBuilder::new().recursive(true).mode(0o700).create(&private).at("create directory", &private)?;
        let key = key_in(&dir.join(KEY_FILE))?;
        Ok((ca::public_key(&key).expect("the key was checked"), Secret(secrets::hash(key.as_bytes()))))
    }

    /// Writes the files that differ.
    pub fn save(&self) -> Result<()> {
        let (credentials, cluster) = (self.dir.join(CREDENTIALS_DIR), &self.cluster);
        fs::create_dir_all(&credentials).at("create directory", &credentials)?;
        let files = [
            (credentials.join(AUTHORITIES), cluster.authority.clone().into_bytes()),
            (credentials.join(TOKEN_KEYS), cluster.token_keys.clone().into()),
            (credentials.join(IDENTITY), self.identity()?),
            (self.dir.join(CLUSTER_FILE), format!("{:#}\n", serde_json::json!(cluster)).into()),
            (self.dir.join(OWN_FILE), format!("{:#}\n", serde_json::json!(self.own)).into()),
        ];
        let mut outdated = files.iter().filter(|(path, bytes)| !fs::read(path).is_ok_and(|there| there == *bytes));
        outdated.try_for_each(|(path, bytes)| files::replace(path, bytes, 0o600, Lasting::Durable))?;
        self.renew_signer()
    }

    /// Writes only the CA's certificate, for a machine whose other files are gone.
    pub fn put_authority(&self) -> Result<()> {
        let credentials = self.credentials();
        DirBuilder::new().recursive(true).mode(0o700).create(&credentials).at("create directory", &credentials)?;
        files::replace(&credentials.join(AUTHORITIES), self.cluster.authority.as_bytes(), 0o600, Lasting::Durable)
    }

    /// Its certificate and key.
    pub(crate) fn identity(&self) -> Result<Vec<u8>> {
        let path = self.dir.join(KEY_FILE);
        let pem = [self.cluster.certificate.as_bytes(), &fs::read(&path).map_err(|error| unusable(&path, error))?].concat();
        ironpage_auth::certificate::check_pair(&pem).map_err(|why| unusable(&path, why)).map(|()| pem)
    }

    pub(crate) fn as_proxy(&self) -> Result<Caller> {
        Ok(Caller { machine: self.cluster.id, role: Role::Proxy, identity: self.identity()? })
    }

    /// Calls with the most rights that the machine has.
    pub fn as_caller(&self) -> Result<Caller> {
        let identity = match &self.cluster.storage {
            Some(storage) => daemons::identity(&Places::new(&self.dir, self.own.has_units), storage)?,
            None => self.identity()?,
        };
        // The roles of storage come first.
        Ok(Caller { machine: self.cluster.id, role: self.own.roles.first().copied().unwrap_or(Role::Compute), identity })
    }

    pub(super) fn credentials(&self) -> PathBuf {
        self.dir.join(CREDENTIALS_DIR)
    }

    /// The machine starts no endpoint while this file exists.
    pub fn closing_file(&self) -> PathBuf {
        self.dir.join("run").join("closing")
    }

    pub fn machine(&self) -> Machine {
        let Member { dir, own, cluster } = self;
        let pageserver = |address| Peer { name: cluster.pageserver_name.clone(), address };
        let control = ControlSettings {
            api: cluster.scheduler,
            proxy: own.proxy.unwrap_or(own.relay),
            domain: cluster.proxy.as_ref().and_then(|proxy| proxy.domain.clone()),
            first_user: own.first_user,
            load_balancers: cluster.proxy.iter().flat_map(|proxy| proxy.load_balancers.clone()).collect(),
            relay: Some(own.relay),
            ca_dir: None,
            manages_storage: false,
        };
        Machine {
            dir: dir.clone(),
            compute_dir: own.compute_dir.clone(),
            logs: dir.join("logs"),
            run: dir.join("run"),
            port_base: own.relay.port(),
            main_tenant: cluster.main_tenant,
            is_new: cluster.is_new,
            copy: cluster.copy,
            roster: cluster.roster.clone(),
            pageserver: pageserver(cluster.pageserver),
            pageserver_http: pageserver(cluster.pageserver_http),
            credentials: Some(dir.join(CREDENTIALS_DIR)),
            ca_dir: dir.join(CREDENTIALS_DIR),
            installation: None,
            has_units: own.has_units,
            log_format: cluster.log_format,
            collector: cluster.collector.clone(),
            control: Some(control),
            member: Some(Box::new(self.clone())),
            deputy: None,
        }
    }
}

/// The private key in a file. A missing or damaged one is made anew.
pub(super) fn key_in(path: &Path) -> Result<String> {
    if let Some(earlier) = fs::read_to_string(path).ok().filter(|pem| ca::public_key(pem).is_some()) {
        return Ok(earlier);
    }
    let key = ca::generate_key()?;
    files::replace(path, key.as_bytes(), 0o600, Lasting::Durable).map(|()| key)
}

pub fn scheduler_at(address: SocketAddr, authority: &str) -> Relay {
    Relay { machine: MachineId::HOST, name: String::new(), address, authority: authority.into() }
}

pub(crate) fn hash_of(settings: &ClusterSettings) -> String {
    secrets::hash(serde_json::json!(settings).to_string().as_bytes())
}

fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<T> {
    match files::read_json(&dir.join(name)) {
        Err(Error::Damaged { path, why }) => Err(unusable(&path, why)),
        read => read?.ok_or_else(|| unusable(&dir.join(name), "it is missing")),
    }
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Refused(format!(
        "cannot use {}: {why}. Put it back from a copy, or run `ironpage machine remove NAME --force` on the pageserver host, \
         and `ironpage join` here again. That loses no commit, but empties the unlogged tables of this machine's endpoints",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_first_format() {
        let dir = tempfile::tempdir().unwrap();
        Member::prepare_key(dir.path()).unwrap();
        for (part, name) in [("own", OWN_FILE), ("cluster", CLUSTER_FILE)] {
            let fixture = format!("{}/../../tests/released/machines-2027-01-02-{part}.json", env!("CARGO_MANIFEST_DIR"));
            fs::copy(fixture, dir.path().join(name)).unwrap();
        }
        let member = Member::open(dir.path()).unwrap();
        assert_eq!((member.machine().roster.safekeepers.len(), member.cluster.machines.len()), (3, 2));
    }
}
