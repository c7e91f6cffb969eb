//! Makes the settings of each machine's storage daemons from the scheduler's plan, and from the files of the pageserver host.

use super::config::{Config, KNOWN_DISK};
use super::plan::{self, Duty, Etcd, Plan, Site, Stage};
use super::store_keys::StoreKeys;
use super::{Kind, etcd};
use crate::machine::ca_dir::{self, CaDir};
use crate::machine::registry::Registry;
use crate::machine::settings::Machine;
use crate::machine::{host, secrets, service_files};
use ironpage_agent_wire::machines::{MachineId, Secret};
use ironpage_agent_wire::storage::{DaemonSettings, EtcdSettings, StorageSettings, Value};
use ironpage_auth::ca::{Ca, Holder};
use ironpage_auth::credentials::{AUTHORITIES, POSTGRES_IDENTITY, REMOVED_MACHINES, SIGNING_KEY, TOKEN_KEYS};
use ironpage_auth::issuance::{CA_DAYS, validity};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result};
use ironpage_layout::members::Roster;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// All pageservers get these settings of the host's.
const SHARED: [&str; 7] = ["bucket", "bucket_owner", "bucket_grace_seconds", "s3_endpoint", "s3_region", "s3_addressing", "etcd"];
/// The same for settings that name a file, with the name of its copy.
pub const SHARED_FILES: [(&str, &str); 6] = [
    ("s3_credentials", "s3"),
    ("s3_ca", "s3-ca.pem"),
    ("etcd_ca", "etcd-ca.pem"),
    ("etcd_cert", "etcd-client.pem"),
    ("etcd_key", "etcd-client.key"),
    ("encryption_key", KEY_FILE),
];
pub const KEY_FILE: &str = "encryption.key";

type Values = BTreeMap<String, Option<Value>>;
pub(super) type Files = BTreeMap<String, Secret>;

/// `None` for a machine without storage.
pub fn of(machine: &Machine, registry: &Registry, id: MachineId) -> Result<Option<StorageSettings>> {
    let Some((plan, site)) = registry.storage.as_ref().and_then(|plan| Some((plan, plan.site(id)?))) else { return Ok(None) };
    let mut files = credentials(machine, registry, site)?;
    // The daemons keep their settings while a file of the host is damaged or its keys have not passed their test, which `status` reports.
    let safekeeper = site.safekeeper.map(|duty| safekeeper(machine, plan, duty));
    let pageserver = site.pageserver.and_then(|duty| {
        let is_bare = id == MachineId::HOST || !duty.is_active();
        let (mut values, more) = match (!is_bare && plan.has_map).then(|| shared(machine, plan)) {
            Some(Ok((values, files, keys))) if keys.have_passed(machine) => (values, files),
            _ => (is_bare || !duty.is_starting()).then(Default::default)?,
        };
        files.extend(more);
        values.insert("advertise".into(), Some(Value::Text(duty.address.ip().to_string())));
        values.insert("zone".into(), registry.zones().get(&id).map(|zone| Value::Text(zone.to_string())));
        values.extend(plan.etcd.iter().flat_map(|etcd| etcd_values(plan, etcd, id)));
        Some(daemon(duty, values))
    });
    let is_member = |etcd: &&Etcd| etcd.members.contains(&id);
    if let Some(etcd) = plan.etcd.as_ref().filter(|etcd| is_member(etcd) || site.pageserver.is_some()) {
        files.extend([(etcd::AUTHORITY.into(), Secret(etcd.authority.clone())), (etcd::IDENTITY.into(), etcd.identity.clone())]);
    }
    let etcd = plan.etcd.as_ref().filter(is_member).map(|etcd| {
        let ([client, peer], members) = (site.etcd_addresses(), members(plan, etcd).map(|it| it.etcd_addresses()[1]).collect());
        EtcdSettings { name: etcd.name.clone(), client, peer, members }
    });
    Ok(Some(StorageSettings { certificate: site.certificate.clone(), files, safekeeper, pageserver, etcd }))
}

/// Checks each file, so that a damaged one is not copied over the good ones.
fn credentials(machine: &Machine, registry: &Registry, site: &Site) -> Result<Files> {
    let keys = ca_dir::token_keys(&machine.ca_dir)?;
    let of_deputies = registry.machines.iter().filter_map(|entry| entry.readiness.as_ref()?.token_key.as_deref());
    let mut files = vec![
        (AUTHORITIES, ca_dir::authority(&machine.ca_dir)?),
        (TOKEN_KEYS, keys.split_whitespace().chain(of_deputies).map(|key| format!("{}\n", key.trim())).collect()),
        (REMOVED_MACHINES, registry.removed_in_lines()),
    ];
    if site.machine == MachineId::HOST {
        files.push((SIGNING_KEY, ca_dir::signer(&machine.ca_dir)?.secret_line()));
        files.push((POSTGRES_IDENTITY, service_files::identity_of_postgres(machine, site.base.ip())?));
    }
    Ok(files.into_iter().map(|(name, text)| (name.into(), Secret(text))).collect())
}

fn daemon(duty: Duty, values: Values) -> DaemonSettings {
    DaemonSettings { id: duty.id, is_retired: !duty.is_active(), listen: duty.address, values }
}

fn safekeeper(machine: &Machine, plan: &Plan, duty: Duty) -> DaemonSettings {
    let mut values = Values::from_iter((duty.stage == Stage::Listed).then(|| (KNOWN_DISK.into(), Some(Value::Flag(true)))));
    if let Ok(roster) = roster(machine, plan) {
        let mut peers = plan::addresses(roster.as_ref());
        peers.extend(
            plan.sites.iter().filter(|_| roster.is_none()).filter_map(|site| site.safekeeper).map(|it| (it.id, it.address)),
        );
        let peers =
            Vec::from_iter(peers.iter().filter(|(_, it)| **it != duty.address).map(|(id, address)| format!("{id}={address}")));
        values.insert("peers".into(), (!peers.is_empty()).then_some(Value::List(peers)));
    }
    daemon(duty, values)
}

fn members<'p>(plan: &'p Plan, etcd: &Etcd) -> impl Iterator<Item = &'p Site> {
    plan.sites.iter().filter(|site| etcd.members.contains(&site.machine))
}

/// A pageserver asks the first member until that fails. Its own machine's does not make it wait during a failover.
fn etcd_values(plan: &Plan, etcd: &Etcd, own: MachineId) -> Values {
    let mut members = Vec::from_iter(members(plan, etcd));
    members.sort_by_key(|site| (site.machine != own, site.machine == MachineId::HOST));
    let urls = Value::List(members.iter().map(|site| format!("https://{}", site.etcd_addresses()[0])).collect());
    let values =
        [("etcd", urls), ("etcd_ca", Value::File(etcd::AUTHORITY.into())), ("etcd_cert", Value::File(etcd::IDENTITY.into()))];
    values.map(|(name, value)| (name.into(), Some(value))).into_iter().chain([("etcd_key".into(), None)]).collect()
}

/// Fails while joined pageservers cannot get the host's settings. New keys for the store go out only after this has tested them.
pub fn check_shared(machine: &Machine, plan: &Plan) -> Result<()> {
    let keys = || shared(machine, plan).map(|(.., keys)| keys);
    keys()?.test(machine, keys)
}

/// The settings and files that a joined pageserver gets from the host's.
fn shared(machine: &Machine, plan: &Plan) -> Result<(Values, Files, StoreKeys)> {
    let places = machine.places();
    let (config, mut files) = (Config::read(&places, Kind::Pageserver)?, Files::new());
    if let Some(name) = ["bucket", "bucket_owner", "s3_credentials"].into_iter().find(|name| config.get(name).is_none()) {
        return Err(Error::Refused(format!(
            "further pageservers need a bucket in a store, and the host's {} lacks {name}",
            places.file(Kind::Pageserver).display()
        )));
    }
    let mut values = Values::from(SHARED.map(|name| (name.into(), config.get(name))));
    for (setting, name) in SHARED_FILES.into_iter().filter(|(setting, _)| plan.etcd.is_none() || !setting.starts_with("etcd")) {
        let text = config.path(setting).map(|path| read_shared(setting, &path)).transpose()?;
        values.insert(setting.into(), text.as_ref().map(|_| Value::File(name.into())));
        files.extend(text.map(|text| (name.into(), text)));
    }
    let keys = StoreKeys::new(&config, &files);
    Ok((values, files, keys))
}

/// Checks the file of a setting, so that a damaged one is not copied over the good ones.
fn read_shared(setting: &str, path: &Path) -> Result<Secret> {
    let refusal = |what: String| Error::Refused(format!("{what}. Put it back from another machine or a backup"));
    let text = read(path).map_err(|error| refusal(error.to_string()))?;
    // A block of PEM has its label at both ends.
    let lacks = |label| (text.0.matches(&format!("{label}-----")).count() < 2).then(|| format!("it has no complete {label}"));
    let fault = match setting {
        "s3_credentials" => ironpage_s3::check_credentials(&text.0).err(),
        "encryption_key" => ironpage_s3::KeyFile::parse(&text.0).err(),
        "etcd_key" => lacks("PRIVATE KEY"),
        _ => lacks("CERTIFICATE"),
    };
    fault.map_or(Ok(text), |why| Err(refusal(format!("{} is damaged: {why}", path.display()))))
}

/// Keys and certificates are ASCII. Dropping the other bytes also takes care of a byte-order mark, and of UTF-16.
pub fn read(path: &Path) -> Result<Secret> {
    let text: String =
        fs::read(path).at("read", path)?.into_iter().filter(|byte| (1..128).contains(byte)).map(char::from).collect();
    if text.trim().is_empty() { Err(Error::Refused(format!("{} is empty", path.display()))) } else { Ok(Secret(text)) }
}

/// A path in the configuration of the host's pageserver.
pub fn path_of(machine: &Machine, setting: &str) -> Result<PathBuf> {
    let places = machine.places();
    let missing = || Error::Refused(format!("{} lacks the setting {setting}", places.file(Kind::Pageserver).display()));
    Config::read(&places, Kind::Pageserver)?.path(setting).ok_or_else(missing)
}

/// `None` until a new cluster has three safekeepers.
pub fn roster(machine: &Machine, plan: &Plan) -> Result<Option<Roster>> {
    let path = path_of(machine, "roster")?;
    let wrong = |error| Error::Refused(format!("the safekeeper list {} is wrong: {error}", path.display()));
    (plan.has_roster || path.exists())
        .then(|| read(&path)?.0.parse().map_err(wrong))
        .transpose()
        .map_err(|error| Error::Refused(format!("{error}. `ironpage init` gets the list back from the other machines")))
}

/// The caller holds the registry's lock.
pub fn write_roster(machine: &Machine, roster: &Roster) -> Result<()> {
    roster.check().map_err(|error| Error::Refused(format!("the safekeeper list would be wrong: {error}")))?;
    files::replace(&path_of(machine, "roster")?, roster.to_string().as_bytes(), 0o644, Lasting::Durable)
}

/// Issues the certificates that are missing or end soon, and replaces etcd if other machines should run it.
pub fn complete(machine: &Machine, registry: &mut Registry) -> Result<()> {
    let (zones, Some(plan)) = (registry.zones(), &mut registry.storage) else { return Ok(()) };
    for site in plan.sites.iter_mut().filter(|site| !ca_dir::lasts(site.certificate.as_bytes())) {
        let name = registry.machines.iter().find(|it| it.id == site.machine).map_or_else(host::host_name, |it| it.name.clone());
        site.certificate = CaDir::open(&machine.ca_dir)?.certify_daemons(&name, site)?;
    }
    let is_due = |etcd: &Etcd| etcd.members != plan.etcd_members(&zones) || !ca_dir::lasts(etcd.identity.0.as_bytes());
    if plan.etcd.as_ref().is_some_and(is_due) { new_etcd(registry) } else { Ok(()) }
}

/// The key of its CA is thrown away.
pub fn new_etcd(registry: &mut Registry) -> Result<()> {
    let (zones, Some(plan)) = (registry.zones(), &mut registry.storage) else { return Ok(()) };
    let (members, valid) = (plan.etcd_members(&zones), validity(SystemTime::now(), CA_DAYS));
    let addresses = Vec::from_iter(members.iter().filter_map(|id| Some(plan.site(*id)?.base.ip().to_string())));
    let (authority, key) = Ca::generate(valid.clone())?;
    let identity = Secret(Ca::with_key(&key).expect("the key was just made").issue(Holder::Daemon, "etcd", &addresses, valid)?);
    plan.etcd = Some(Etcd { name: secrets::hex(&secrets::random_bytes()?[..8]), members, authority, identity, is_filled: false });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_empty_or_cut_file_for_other_machines_is_named_with_the_fix() {
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = Ca::generate(validity(SystemTime::now(), 1)).unwrap();
        let key_file = ironpage_s3::KeyFile::generate().secret_text();
        for (setting, name) in SHARED_FILES {
            let (path, (good, other)) = (
                dir.path().join(name),
                match setting {
                    "s3_credentials" => ("access_key=id\nsecret_key=secret", &*key),
                    "encryption_key" => (&*key_file, &*key),
                    "etcd_key" => (&*key, &*certificate),
                    _ => (&*certificate, &*key),
                },
            );
            let check = || {
                let error = read_shared(setting, &path).map(drop).unwrap_err().to_string();
                assert!(error.contains(name) && error.ends_with("Put it back from another machine or a backup"), "{error}");
            };
            check();
            for bad in ["", "\n", &good[..good.len() / 2], other] {
                fs::write(&path, bad).unwrap();
                check();
            }
            fs::write(&path, good).unwrap();
            assert_eq!(read_shared(setting, &path).unwrap().0, good);
        }
    }
}
