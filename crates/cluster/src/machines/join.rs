//! `ironpage join`: makes this machine's key, gets its certificate and settings from the pageserver host, and starts its services.

use super::{checks, member as commands};
use crate::cluster::{Cluster, DEFAULT_PORT_BASE, LOCK_FILE, compute_dir};
use crate::control::health::ControlClient;
use crate::error::{Error, Result};
use ironpage_agent::machine::control::{self, API_OFFSET, PROXY_OFFSET, RELAY_OFFSET};
use ironpage_agent::machine::invitation::Invitation;
use ironpage_agent::machine::member::{self, Member, OwnSettings};
use ironpage_agent::machine::storage::{OWN_DIR, Places, daemons};
use ironpage_agent::machine::{host, software};
use ironpage_agent_wire::machines::{Application, Message, Role};
use ironpage_agent_wire::{Answer, link};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::paths::Paths;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::user::Owner;
use ironpage_layout::members::Zone;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

const RELAY_PORT: u16 = DEFAULT_PORT_BASE + RELAY_OFFSET;
const CONNECT_TIME: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(30);
const TOKEN_BYTES_MAX: u64 = 64 << 10;

type Listen = Option<(IpAddr, Option<u16>)>;

pub struct Request<'a> {
    /// Of the pageserver host, with or without a port.
    pub address: &'a str,
    /// `-` is standard input.
    pub token_file: &'a Path,
    pub roles: BTreeSet<Role>,
    pub name: Option<&'a str>,
    pub listen: Listen,
    pub proxy_listen: Listen,
    pub control_listen: Listen,
    pub zone: Option<Zone>,
}

/// A join that was interrupted can be repeated with the same token.
pub fn join(dir: &Path, request: &Request<'_>, client: &dyn ControlClient) -> Result<Member> {
    let (invitation, has_proxy) = (read_token(request.token_file)?, request.roles.contains(&Role::Proxy));
    for (flag, given, role) in
        [("--proxy-listen", request.proxy_listen, Role::Proxy), ("--control-listen", request.control_listen, Role::Api)]
    {
        if given.is_some() && !request.roles.contains(&role) {
            return Err(Error::Refused(format!("{flag} needs the role {}: add it to --roles", role.name())));
        }
    }
    let (scheduler, own_ip) = find_host(request.address)?;
    let address =
        |given: Listen, default: IpAddr, port| given.map_or((default, port), |(ip, own)| (ip, own.unwrap_or(port))).into();
    let relay = host::seen_from(scheduler, address(request.listen, own_ip, RELAY_PORT))?;
    let everywhere = if own_ip.is_loopback() || own_ip.is_ipv6() { relay.ip() } else { Ipv4Addr::UNSPECIFIED.into() };
    let base = SocketAddr::new(relay.ip(), relay.port().saturating_sub(RELAY_OFFSET));
    let api = request
        .roles
        .contains(&Role::Api)
        .then(|| address(request.control_listen, relay.ip(), base.port().saturating_add(API_OFFSET)));
    let proxy: Option<SocketAddr> =
        has_proxy.then(|| address(request.proxy_listen, everywhere, base.port().saturating_add(PROXY_OFFSET)));
    if relay.ip().is_loopback() && !scheduler.ip().is_loopback() {
        return Err(Error::Refused(format!("other machines cannot reach this one at {relay}: give another --listen")));
    }
    let dir = &prepare_dir(dir)?;
    let has_units = checks::has_units(dir);
    checks::programs(&Programs::find()?, &request.roles, has_units)?;
    let _lock = Cluster::lock(dir)?;
    let own = OwnSettings {
        format: member::FORMAT,
        name: request.name.map_or_else(host::host_name, String::from),
        roles: request.roles.clone(),
        relay,
        proxy,
        api,
        compute_dir: compute_dir(dir, &Owner::of_postgres()?)?,
        first_user: Member::open(dir).map_or_else(|_| control::random_first_user(), |earlier| Ok(earlier.own.first_user))?,
        has_units,
    };
    if own.roles.contains(&Role::Compute) && Paths::new("ep-0123456789", &own.compute_dir, dir, dir).socket_dir().is_none() {
        return Err(Error::Refused(format!(
            "{} is too long for the unix sockets of endpoints: choose a shorter --dir",
            dir.display()
        )));
    }
    // The services of an earlier join may have these ports, and stop only once the cluster has agreed.
    let is_again = Member::is_in(dir);
    let (places, mut held) = (Places::new(dir, has_units), Vec::new());
    if own.roles.iter().any(|role| role.is_storage()) {
        checks::same_authority(&places, &invitation.authority)?;
        held = checks::storage_ports(&places, base, &own.roles)?;
    } else if places.key().exists() && is_again && !Member::open(dir).is_ok_and(|earlier| earlier.cluster.storage.is_none()) {
        return Err(Error::Refused("this machine has storage daemons: keep their roles, or run `ironpage destroy` first".into()));
    }
    if !is_again {
        check_ports(&own)?;
    }
    drop(held);
    let member = apply(dir, own, scheduler, invitation, request.zone)?;
    let is_repeated = Member::open(dir).is_ok_and(|earlier| earlier.cluster.id == member.cluster.id);
    member.save()?;
    if is_again && !is_repeated {
        commands::clear(&member)?;
    }
    commands::start(&member, client).and_then(|()| commands::wait_for_contact(&member, crate::managed::PATIENCE)).map_err(
        |error| Error::Refused(format!("this machine has joined, but does not work yet: {error}. Then run `ironpage up` here")),
    )?;
    Ok(member)
}

fn apply(dir: &Path, own: OwnSettings, scheduler: SocketAddr, invitation: Invitation, zone: Option<Zone>) -> Result<Member> {
    let reached =
        |proxy: SocketAddr| if proxy.ip().is_unspecified() { SocketAddr::new(own.relay.ip(), proxy.port()) } else { proxy };
    let (public_key, receipt) = Member::prepare_key(dir)?;
    let application = Application {
        token: invitation.secret,
        name: own.name.clone(),
        roles: own.roles.clone(),
        relay: own.relay,
        proxy: own.proxy.map(reached),
        public_key,
        receipt,
        software: software::find(),
        api: own.api.map(reached),
        zone,
        storage: own
            .roles
            .iter()
            .any(|role| role.is_storage())
            .then(|| daemons::application(&Places::new(dir, own.has_units)))
            .transpose()?,
    };
    match link::call(&member::scheduler_at(scheduler, &invitation.authority), None, Message::Join(application.into()), PATIENCE) {
        Ok(Answer::Joined(cluster)) => Ok(Member { dir: dir.into(), own, cluster: *cluster }),
        Ok(_) => Err(Error::Refused(format!("{scheduler} gives a wrong answer: install the same release on both machines"))),
        Err(link::Error::Refused(refusal)) => Err(Error::Refused(format!("the pageserver host refuses: {refusal}"))),
        Err(link::Error::Silent { why, .. }) => Err(Error::Refused(format!(
            "{scheduler} does not answer as the token's pageserver host ({why}): use the address that `ironpage machine invite` has printed, \
             and check the clocks"
        ))),
    }
}

fn read_token(path: &Path) -> Result<Invitation> {
    if path.to_string_lossy().starts_with("ipj_") {
        return Err(Error::Refused(
            "--token-file takes a file with the token, or -, because every user can read arguments".into(),
        ));
    }
    let source: Box<dyn Read> =
        if path == "-" { Box::new(std::io::stdin()) } else { Box::new(File::open(path).at("read", path)?) };
    let mut bytes = Vec::new();
    source.take(TOKEN_BYTES_MAX).read_to_end(&mut bytes).at("read", path)?;
    let wrong = || {
        format!(
            "{} has no complete token: it needs the one line from `ironpage machine invite` that begins with ipj_",
            path.display()
        )
    };
    Invitation::parse(&bytes).ok_or_else(|| Error::Refused(wrong()))
}

/// The first address of the name that takes a connection, and this machine's address on the way there.
fn find_host(text: &str) -> Result<(SocketAddr, IpAddr)> {
    let found = text.to_socket_addrs().or_else(|_| (text, RELAY_PORT).to_socket_addrs());
    let mut failure = format!("'{}' leads to no address", ironpage_endpoint::escape::printable(text));
    for address in found.into_iter().flatten() {
        match TcpStream::connect_timeout(&address, CONNECT_TIME).and_then(|socket| socket.local_addr()) {
            Ok(own) => return Ok((address, own.ip())),
            Err(error) => failure = format!("cannot connect to {address}: {error}"),
        }
    }
    Err(Error::Refused(format!("{failure}. Use the address that `ironpage machine invite` has printed, and check the firewall")))
}

fn prepare_dir(dir: &Path) -> Result<std::path::PathBuf> {
    let real = checks::make_dir(dir)?;
    let mut names = fs::read_dir(dir).at("list", dir)?.flatten().map(|entry| entry.file_name());
    // `destroy` deletes by name, so other files could be lost. An interrupted join may have left an empty directory.
    let is_empty = |name| fs::read_dir(dir.join(name)).is_ok_and(|mut entries| entries.next().is_none());
    match names.find(|name| name != "lost+found" && name != LOCK_FILE && name != OWN_DIR && !is_empty(name.clone())) {
        _ if dir.join("cluster.json").exists() => Err(Error::Refused(format!(
            "{} has a cluster of its own: run `ironpage join` on another machine, or see \"Empty a machine\" in docs/operations/servers.md",
            dir.display()
        ))),
        Some(name) if !Member::has_key_in(dir) => Err(Error::Refused(format!(
            "{} has other files, such as {name:?}: choose an empty directory with --dir",
            dir.display()
        ))),
        _ => Ok(real),
    }
}

fn check_ports(own: &OwnSettings) -> Result<()> {
    let addresses = [("--listen", Some(own.relay)), ("--proxy-listen", own.proxy), ("--control-listen", own.api)];
    addresses.into_iter().filter_map(|(flag, address)| Some(checks::free(flag, address?))).collect::<Result<Vec<_>>>().map(drop)
}
