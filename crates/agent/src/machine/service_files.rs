//! Fills the directories of the proxy, the control plane and the relay. `ironpage_agent_wire::service` lists their files.

use super::access::{self, Access};
use super::ca_dir::CaDir;
use super::invitation::PEM;
use super::member::Member;
use super::registry::Entry;
use super::secrets::{RANDOM_BYTES, hash, hex, random_bytes};
use super::service::{Service, dir};
use super::settings::Machine;
use super::{ca_dir, control, failover, host, secret_keys};
use ironpage_agent_wire::service::{
    AUTHORITY, CLIENT_AUTHORITY, DATABASE_URL, IDENTITY, KEY_HASH, LINK_HASH, LINK_PATH, MACHINE_IDENTITY, NAME_KEY, SECRET_KEYS,
    SETTINGS, Settings, Upstream,
};
use ironpage_auth::credentials::{AUTHORITIES, POSTGRES_IDENTITY, REMOVED_MACHINES, SIGNING_KEY, TOKEN, TOKEN_KEYS};
use ironpage_auth::token::Signer;
use ironpage_auth::{Claims, Scope, certificate};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result, sys};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// Long enough for a command that waits for an operation.
const LOGIN_LIFE: Duration = Duration::from_secs(3600);
const LINK_LIFE: Duration = Duration::from_secs(7 * 86_400);

fn open(machine: &Machine, service: Service) -> Result<Access> {
    Access::at(dir(machine, service), &service.user(machine)?)
}

/// A file that only the cluster's owner can read.
pub fn private(machine: &Machine, name: &str) -> PathBuf {
    machine.dir.join("control").join(name)
}

pub fn create_private_dirs(machine: &Machine) -> Result<()> {
    let records = machine.records().0;
    DirBuilder::new().recursive(true).mode(0o700).create(&records).at("create directory", &records)
}

/// When the certificate that clients see expires.
pub fn certificate_expiry(machine: &Machine) -> Option<SystemTime> {
    certificate::expiry(&fs::read(dir(machine, Service::Proxy).join(IDENTITY)).ok()?)
}

pub fn has_outside_database(machine: &Machine) -> bool {
    private(machine, DATABASE_URL).exists()
}

/// The CA that clients need. `None` if the certificate is the operator's own.
pub fn client_ca(machine: &Machine) -> Option<PathBuf> {
    machine.credentials.clone().filter(|_| !private(machine, "own.pem").exists()).map(|dir| dir.join(AUTHORITIES))
}

/// Commands and the agent both write these files.
fn lock(machine: &Machine) -> Result<fs::File> {
    let dir = private(machine, "");
    fs::File::open(&dir).and_then(|dir| dir.lock().map(|()| dir)).at("lock", &dir)
}

/// Brings the directories up to date. Returns the services that must restart to see the change.
pub fn refresh(machine: &Machine) -> Result<Vec<Service>> {
    let _lock = lock(machine)?;
    match machine.member {
        // The scheduler may have sent newer settings meanwhile.
        Some(_) => fill(&Member::open(&machine.dir)?.machine()),
        None => fill(machine),
    }
}

/// The same for a joined machine that has got new settings.
pub fn replace_settings(machine: &Machine) -> Result<Vec<Service>> {
    let _lock = lock(machine)?;
    fill(machine)
}

fn fill(machine: &Machine) -> Result<Vec<Service>> {
    let source = machine.credentials.clone().unwrap_or_default();
    machine.member.iter().try_for_each(|member| member.save())?;
    let mut outdated = Vec::new();
    for (service, listen) in Service::all(machine).into_iter().filter_map(|it| Some((it, it.listen(machine)?))) {
        let of_api = machine.member.as_ref().filter(|_| service == Service::Control);
        let acting =
            of_api.filter(|member| member.scheduler().machine == member.cluster.id).and_then(|it| it.as_control_plane().ok());
        let (machine, forwarding) = (acting.as_ref().unwrap_or(machine), of_api.filter(|_| acting.is_none()));
        let control = machine.control()?;
        let settings = Settings {
            upstream: forwarding.map(|member| Upstream { relay: member.scheduler(), machine: member.cluster.id }),
            cluster: (service == Service::Control && forwarding.is_none() && !machine.is_new)
                .then(|| machine.main_tenant.to_string()),
            listen,
            user: service.user(machine)?.ids(),
            url: control.url(),
            proxy_host: control.host(control.proxy),
            proxy_port: control.proxy.port(),
            has_domain: control.domain.is_some(),
            pageserver_http: machine.pageserver_http.address,
            is_isolated: sys::is_root(),
            log_format: machine.log_format,
            load_balancers: if service == Service::Proxy { control.load_balancers.clone() } else { Vec::new() },
        };
        let access = open(machine, service)?;
        let has_changed = access.put(SETTINGS, serde_json::json!(settings).to_string().as_bytes())?;
        if service == Service::Relay {
            // It uses only its address, which a command changes. A restart would end the connections of all proxies.
            access.put(AUTHORITY, &access::read(&source, AUTHORITIES)?)?;
            access.put(IDENTITY, &identity_of_relay(machine)?)?;
            continue;
        }
        outdated.extend(has_changed.then_some(service));
        if let Some((member, identity)) = of_api.and_then(|member| Some((member, member.cluster.api.as_ref()?))) {
            access.put(MACHINE_IDENTITY, &member.identity()?)?;
            access.put(IDENTITY, identity.0.as_bytes())?;
            fill_for_deputy(machine, member, acting.is_some())?;
            continue;
        }
        match machine.member.as_ref().and_then(|member| member.cluster.proxy.as_ref()) {
            Some(proxy) => access.put(NAME_KEY, &proxy.name_key).and(access.put(IDENTITY, proxy.identity.0.as_bytes()))?,
            None => access.put(IDENTITY, &identity(machine)?)?,
        };
    }
    if machine.member.is_some() {
        return Ok(outdated);
    }
    // Nothing stored depends on this key, so a damaged one is replaced.
    if !fs::metadata(dir(machine, Service::Proxy).join(NAME_KEY)).is_ok_and(|key| key.len() == RANDOM_BYTES as u64) {
        open(machine, Service::Proxy)?.put(NAME_KEY, &random_bytes()?)?;
    }
    let access = open(machine, Service::Control)?;
    for public in [AUTHORITIES, TOKEN_KEYS] {
        access.put(public, &access::read(&source, public)?)?;
    }
    access.renew_token(&source, Scope::Admin, super::registry::id_of_host(machine), access::Renew::IfDue)?;
    access.put(SECRET_KEYS, secret_keys::for_host(machine)?.as_bytes())?;
    match client_ca(machine) {
        Some(_) => _ = access.put(CLIENT_AUTHORITY, &access::read(&source, AUTHORITIES)?)?,
        None => files::remove_if_there(&dir(machine, Service::Control).join(CLIENT_AUTHORITY))?,
    }
    if let Ok(url) = fs::read(private(machine, DATABASE_URL)) {
        outdated.extend(access.put(DATABASE_URL, &url)?.then_some(Service::Control));
    }
    Ok(outdated)
}

/// An API server has the rights of the control plane only while it is one. The other files are there before, to save time then.
fn fill_for_deputy(machine: &Machine, member: &Member, is_acting: bool) -> Result<()> {
    let (access, source) = (open(machine, Service::Control)?, member.credentials());
    let remove = |name: &str| files::remove_if_there(&dir(machine, Service::Control).join(name));
    let Some((deputy, storage)) = member.deputy().zip(member.cluster.storage.as_ref()) else { return remove(TOKEN) };
    for name in failover::CONTROL_FILES.into_iter().chain([AUTHORITIES, TOKEN_KEYS, REMOVED_MACHINES]) {
        deputy
            .files
            .get(name)
            .or(storage.files.get(name))
            .map_or_else(|| remove(name), |text| access.put(name, text.0.as_bytes()).map(drop))?;
    }
    if let Some(sent) = deputy.files.get(SECRET_KEYS) {
        access.put(SECRET_KEYS, secret_keys::for_deputy(machine, &sent.0).as_bytes())?;
    }
    if is_acting {
        access.renew_token(&source, Scope::Admin, Some(member.cluster.id.0), access::Renew::IfDue)
    } else {
        remove(TOKEN)
    }
}

/// The operator's certificate, or else one from the cluster's CA. If that is on another machine, this machine's will do.
fn identity(machine: &Machine) -> Result<Vec<u8>> {
    if let Ok(own) = fs::read(private(machine, "own.pem")) {
        return Ok(own);
    }
    let control = machine.control()?;
    let mut names = vec![control.host(control.api), control.host(control.proxy), "localhost".into(), host::host_name()];
    names.extend(control.domain.iter().map(|domain| format!("*.{domain}")));
    let listening = [control.api.ip(), control.proxy.ip(), [127, 0, 0, 1].into()];
    names.extend(listening.iter().filter(|ip| !ip.is_unspecified()).map(ToString::to_string));
    match issued(machine, "issued.pem", &names, || ca_dir::issue_for_clients(&machine.ca_dir, &names))? {
        Some(pem) => Ok(pem),
        None => access::read(&machine.credentials.clone().unwrap_or_default(), POSTGRES_IDENTITY),
    }
}

/// Tells this machine's daemons and the control plane which machines they must refuse.
pub(crate) fn put_removed(machine: &Machine, lines: &str) -> Result<()> {
    let (_lock, mut dirs) = (lock(machine)?, vec![dir(machine, Service::Control)]);
    // The agent writes all credentials of managed daemons together.
    dirs.extend(machine.credentials.clone().filter(|_| !machine.manages_storage()));
    dirs.into_iter().try_for_each(|dir| Access::in_place(dir, 0o644).put(REMOVED_MACHINES, lines.as_bytes()).map(drop))
}

/// The certificate and key of the host's endpoints with ports.
pub(crate) fn identity_of_postgres(machine: &Machine, address: IpAddr) -> Result<String> {
    let (_lock, name) = (lock(machine)?, host::host_name());
    let names = [ca_dir::addresses_of(&machine.ca_dir, &name, address), vec![name]].concat();
    Ok(String::from_utf8_lossy(&issued_by_ca(machine, POSTGRES_IDENTITY, &names)?).into())
}

/// The certificate and key of a joined machine's proxy and API server.
pub(crate) fn identity_for_clients(machine: &Machine, name: &str, addresses: &BTreeSet<IpAddr>) -> Result<Vec<u8>> {
    if let Ok(own) = fs::read(private(machine, "own.pem")) {
        return Ok(own);
    }
    let (_lock, mut names) = (lock(machine)?, vec![name.to_string()]);
    names.extend(addresses.iter().map(IpAddr::to_string));
    names.extend(machine.control()?.domain.iter().flat_map(|domain| [domain.clone(), format!("*.{domain}")]));
    issued_by_ca(machine, &format!("issued-{name}.pem"), &names)
}

fn issued_by_ca(machine: &Machine, file: &str, names: &[String]) -> Result<Vec<u8>> {
    let pem = issued(machine, file, names, || ca_dir::issue_for_clients(&machine.ca_dir, names))?;
    pem.ok_or_else(|| Error::Refused(format!("there is no CA in {}", machine.ca_dir.display())))
}

fn identity_of_relay(machine: &Machine) -> Result<Vec<u8>> {
    if let Some(member) = &machine.member {
        return member.identity();
    }
    let issue = || CaDir::open(&machine.ca_dir)?.identity_of_host(&BTreeSet::new()).map(Some);
    Ok(issued(machine, "relay.pem", &["the relay".into()], issue)?.unwrap_or_default())
}

/// The certificate and key in a private file. They are issued anew if they are old or damaged, or for other names.
fn issued(
    machine: &Machine,
    file: &str,
    names: &[String],
    issue: impl FnOnce() -> Result<Option<String>>,
) -> Result<Option<Vec<u8>>> {
    let source = machine.credentials.as_ref().filter(|_| !machine.manages_storage()).unwrap_or(&machine.ca_dir);
    let authority = access::read(source, AUTHORITIES)?;
    // Readers of PEM skip this line.
    let (head, path) = (format!("For {}, by authority {}\n", names.join(" "), &hash(&authority)[..16]), private(machine, file));
    let is_good = |pem: &Vec<u8>| pem.starts_with(head.as_bytes()) && ca_dir::lasts(pem) && certificate::check_pair(pem).is_ok();
    if let Some(pem) = fs::read(&path).ok().filter(is_good) {
        return Ok(Some(pem));
    }
    let Some(pem) = issue()?.map(|pem| (head + &pem).into_bytes()) else { return Ok(None) };
    files::replace(&path, &pem, 0o600, Lasting::Durable).map(|()| Some(pem))
}

pub fn has_key(machine: &Machine) -> bool {
    dir(machine, Service::Control).join(KEY_HASH).exists()
}

/// Only the hash of the key is kept.
pub fn new_key(machine: &Machine) -> Result<String> {
    let key = format!("ipk_{}", hex(&random_bytes()?));
    open(machine, Service::Control)?.put(KEY_HASH, format!("{}\n", hash(key.as_bytes())).as_bytes())?;
    Ok(key)
}

pub fn has_link(machine: &Machine) -> bool {
    dir(machine, Service::Control).join(LINK_HASH).exists()
}

/// A one-time link at which a person becomes an administrator. It replaces the last one.
pub fn new_link(machine: &Machine) -> Result<String> {
    let secret = format!("ipl_{}", hex(&random_bytes()?));
    let expiry = (SystemTime::now() + LINK_LIFE).duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    open(machine, Service::Control)?.put(LINK_HASH, format!("{} {expiry}\n", hash(secret.as_bytes())).as_bytes())?;
    Ok(format!("{}{LINK_PATH}{secret}", machine.control()?.url()))
}

/// How the cluster's owner reaches the control plane. Whoever can sign tokens has all rights anyway, and needs no key.
#[derive(Serialize, Deserialize)]
pub struct LocalLogin {
    /// It has an IP address, so it works without DNS.
    pub url: String,
    /// The CA for connection strings.
    pub authority: Option<PathBuf>,
    /// The certificate that the control plane shows, in PEM format.
    pub identity: Vec<u8>,
    pub token: String,
}

/// `None` if the cluster has no control plane.
pub fn local_login(machine: &Machine) -> Result<Option<LocalLogin>> {
    login_for(machine, None)
}

/// The same for a joined machine. The login ends with that machine's removal.
pub fn login_for(machine: &Machine, holder: Option<&Entry>) -> Result<Option<LocalLogin>> {
    let (Some(control), Some(source)) = (&machine.control, machine.credentials.clone()) else { return Ok(None) };
    let identity = dir(machine, Service::Control).join(IDENTITY);
    let claims = Claims { scope: Scope::Admin, expires: SystemTime::now() + LOGIN_LIFE, machine: holder.map(|it| it.id.0) };
    let address = holder.map_or(Ok(control::reachable(control.api)), |it| host::seen_from(it.relay, control.api))?;
    if address.ip().is_loopback() && holder.is_some_and(|it| !it.relay.ip().is_loopback()) {
        return Err(Error::Refused(
            "the control plane listens only on loopback: run `ironpage up --control-listen IP` on the pageserver host".into(),
        ));
    }
    let pem = String::from_utf8_lossy(&fs::read(&identity).at("read", &identity)?).into_owned();
    Ok(Some(LocalLogin {
        url: format!("https://{address}"),
        authority: client_ca(machine),
        identity: certificate_in(&pem),
        token: Signer::read(&source.join(SIGNING_KEY))?.sign(&claims)?,
    }))
}

/// The first certificate of a file that also has its key.
pub fn certificate_in(pem: &str) -> Vec<u8> {
    let certificate = pem.find(PEM[0]).zip(pem.find(PEM[1])).and_then(|(begin, end)| pem.get(begin..end)).unwrap_or_default();
    format!("{certificate}{}\n", PEM[1]).into()
}
