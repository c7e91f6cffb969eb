//! `ironpage init`: makes this machine the pageserver host of a cluster whose agents look after the storage daemons.
//!
//! It keeps whatever it finds. So it also converts a cluster that was installed by hand, makes a new host from a backup, and can be repeated.

use super::succession::{Standing, catch_up, succeed};
use super::{checks, member};
use crate::bucket::options::StoreOptions;
use crate::bucket::{self, choice};
use crate::cluster::{CA_DIR, Cluster, DEFAULT_PORT_BASE};
use crate::control::health::ControlClient;
use crate::control::options::ControlOptions;
use crate::error::{Error, Result};
use crate::settings::bucket::new_owner;
use crate::settings::installation::Installation;
use crate::{control, installed, managed, up};
use ironpage_agent::machine::ca_dir::{self, CA_KEY};
use ironpage_agent::machine::control::RELAY_OFFSET;
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::ports::{PAGESERVER_HTTP_OFFSET, PAGESERVER_OFFSET};
use ironpage_agent::machine::registry::{self, Registry};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::storage::config::Config;
use ironpage_agent::machine::storage::daemons::{self, Daemons};
use ironpage_agent::machine::storage::plan::{self, Site, Stage};
use ironpage_agent::machine::storage::{Kind, Places, etcd, orders};
use ironpage_agent::machine::{deposed, host, invitation, secret_keys, service_files};
use ironpage_agent_wire::failover::Absence;
use ironpage_agent_wire::machines::{MachineId, Role};
use ironpage_agent_wire::storage::{StorageApplication, Value};
use ironpage_auth::issuance::CA_DAYS;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error as EndpointError, interrupts, progress};
use ironpage_layout::bucket::Epoch;
use ironpage_layout::members::Zone;
use ironpage_s3::{KeyFile, Location};
use std::fs;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;

const KEY_VARIABLES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

pub struct Request<'a> {
    pub bucket: Option<&'a str>,
    pub store: StoreOptions,
    pub listen: Option<(IpAddr, Option<u16>)>,
    pub zone: Option<Zone>,
    /// Whether the bucket has a cluster that `ironpage restore` is to bring back.
    pub for_restore: bool,
}

/// Returns the operator's next step.
pub fn init(dir: &Path, request: &Request<'_>, client: &dyn ControlClient) -> Result<String> {
    let dir = &checks::make_dir(dir)?;
    let (_lock, programs) = (Cluster::lock(dir)?, Programs::find()?);
    let (cluster, next) = configure(dir, request, &programs).inspect_err(|_| up::remove_unused(dir))?;
    let (machine, signals) = (cluster.machine(), interrupts::catch()?);
    managed::start(&machine, &programs, &signals)?;
    control::start_relay(&machine, &programs, &signals, client)?;
    // This sends the joined machines their settings.
    control::agent::machines(&machine)?;
    Ok(next)
}

fn configure(dir: &Path, request: &Request<'_>, programs: &Programs) -> Result<(Cluster, String)> {
    let has_units = checks::has_units(dir);
    let places = Places::new(dir, has_units);
    let (mut config, joined) =
        (Config::read(&places, Kind::Pageserver)?, Member::is_in(dir).then(|| Member::open(dir)).transpose()?);
    let existing = match Cluster::open(dir) {
        Err(Error::NoCluster(_) | Error::Joined) => None,
        opened => Some(convertible(opened?, &places)?),
    };
    checks::programs(programs, &Role::OF_JOINED.into(), has_units)?;
    let has_store = request.bucket.is_some() || config.text("bucket").is_some_and(|url| url.starts_with("s3://"));
    let awaits_restore = request.for_restore || existing.as_ref().is_some_and(|cluster| cluster.machine().is_new);
    let needs_etcd = has_store && !awaits_restore && config.get("etcd").or(config.get("map")).is_none();
    let has_our_etcd = config.path("etcd_ca").is_some_and(|path| path.ends_with(etcd::AUTHORITY));
    if (needs_etcd || has_our_etcd) && etcd::program().is_none() {
        return Err(Error::Refused("the cluster map needs the program etcd: install the package etcd-server".into()));
    }
    if let Some(machine) = existing.as_ref().map(Cluster::machine).filter(Machine::manages_storage) {
        Registry::spare(&machine).iter().try_for_each(|spare| spare.put_back(&machine.ca_dir))?;
        Registry::read(&machine)?;
    }
    let base = base_address(request, existing.as_ref(), joined.as_ref(), &config)?;
    let is_first = existing.is_none();
    if request.bucket.zip(config.text("bucket")).is_some_and(|(given, known)| given.trim_end_matches('/') != known)
        || request.bucket.is_some() && config.id().is_some() && config.get("bucket").is_none()
    {
        return Err(Error::Refused(format!(
            "{} has another bucket, which `init` does not change",
            places.file(Kind::Pageserver).display()
        )));
    }
    if request.store.encryption_key.is_some() && config.get("bucket").is_some() && config.get("encryption_key").is_none() {
        return Err(Error::Refused(format!(
            "`init` does not encrypt an existing bucket: set encryption_key in {}, as docs/operations/encryption.md describes",
            places.file(Kind::Pageserver).display()
        )));
    }
    match &existing {
        Some(cluster) if cluster.machine().manages_storage() => {
            let machine = cluster.machine();
            catch_up(&machine.ca_dir, &cluster.roster_file(), base, Standing::Host)?;
            deposed::forget(&machine)?;
        }
        // Processes of an earlier release cannot read a list with zones.
        Some(_) if request.zone.is_some() => {
            return Err(Error::Refused("name the zone after the conversion, with `ironpage machine set`".into()));
        }
        Some(_) => {}
        None => prepare_files(request, &places, &mut config, base, joined.as_ref())?,
    }
    let mut cluster = existing.map_or_else(|| create(dir, &places, base, has_units), Ok)?;
    if cluster.settings.control.is_none() {
        let at = Some((base.ip(), None));
        ControlOptions { control: true, control_listen: at, proxy_listen: at, ..Default::default() }.apply(&mut cluster)?;
    }
    let control = cluster.settings.control.as_mut().expect("it was just added");
    control.relay.get_or_insert(SocketAddr::new(base.ip(), base.port() + RELAY_OFFSET));
    control.ca_dir.get_or_insert(places.config.join(CA_DIR));
    let was_managed = std::mem::replace(&mut control.manages_storage, true);
    let (machine, found) = (cluster.machine(), daemons::application(&places)?);
    checks::same_authority(&places, &ca_dir::authority(&machine.ca_dir)?)?;
    Registry::create(&machine)?;
    Registry::change(&machine, |registry| {
        let earlier = if is_first { succeed(registry, &found, base) } else { None };
        if earlier.is_some() {
            progress::line(
                "warning: unless `ironpage down` has stopped the earlier host, the endpoints that were awake lose their unlogged tables",
            );
        }
        // A repeated `init` must not put a deposed host ahead of its successor.
        if !was_managed {
            let plan = registry.storage.get_or_insert_default();
            plan.host_since = invitation::now().max(plan.host_since + 1);
        }
        take_charge(
            &machine,
            registry,
            &found,
            base,
            match earlier {
                Some(site) => site.pageserver.filter(|_| site.base == base).map(|duty| (duty.id, duty.address)),
                None => config.id().zip(config.text("listen").and_then(|it| it.to_socket_addrs().ok()?.next())),
            },
        )?;
        registry
            .storage
            .iter_mut()
            .for_each(|plan| plan.awaits_restore = machine.is_new && (plan.awaits_restore || request.for_restore && is_first));
        registry.host.zone = request.zone.or(registry.host.zone);
        if (needs_etcd || has_our_etcd) && (is_first || registry.storage.as_ref().is_some_and(|plan| plan.etcd.is_none())) {
            orders::new_etcd(registry)?;
        }
        orders::complete(&machine, registry)
    })?;
    finish(&mut cluster)?;
    // The connection strings that this machine has printed name this file. Before `cluster.json`, it would keep `init` from being repeated.
    joined.iter().try_for_each(Member::put_authority)?;
    let next = match (machine.is_new, managed::check_machines(&machine).is_ok()) {
        (false, _) if was_managed && !needs_etcd => "Its lists of machines and safekeepers are up to date".into(),
        (false, _) => "Run `ironpage restart`".into(),
        (true, true) => "Run `ironpage up`".into(),
        (true, false) => format!(
            "Let two more machines join with `ironpage machine invite`, and then run `ironpage {}`",
            if request.for_restore { "restore" } else { "up" }
        ),
    };
    Ok((cluster, format!("this machine is the pageserver host, at {}. {next}", base.ip())))
}

fn convertible(cluster: Cluster, places: &Places) -> Result<Cluster> {
    let (file, credentials) = (places.file(Kind::Pageserver), places.credentials());
    if cluster.installed().is_some_and(|it| it.config == file && it.credentials.as_ref() == Some(&credentials)) {
        return Ok(cluster);
    }
    Err(Error::Refused(format!(
        "{} has a cluster already. `init` converts only an installed one whose pageserver has the file {} and the credentials {}",
        cluster.dir.display(),
        file.display(),
        credentials.display()
    )))
}

/// This machine's address, with its port base. Without --listen, that is the address towards the safekeepers or the store.
fn base_address(
    request: &Request<'_>,
    existing: Option<&Cluster>,
    joined: Option<&Member>,
    config: &Config<'_>,
) -> Result<SocketAddr> {
    let of_relay = |relay: SocketAddr| SocketAddr::new(relay.ip(), relay.port().saturating_sub(RELAY_OFFSET));
    let known = existing
        .and_then(|it| Some(managed::plan(&it.machine()).ok()??.site(MachineId::HOST)?.base))
        .or(joined.map(|it| of_relay(it.own.relay)));
    let store = request.store.s3_endpoint.clone().or(config.text("s3_endpoint"));
    let store = || (store?.split_once("://")?.1.split([':', '/']).next()?, 1).to_socket_addrs().ok()?.next();
    let guess = || {
        let other = existing.and_then(|cluster| Some(cluster.roster().safekeepers.last()?.address)).or_else(store)?;
        host::seen_from(other, ([0; 4], 0).into()).ok().map(|own| own.ip()).filter(|ip| !ip.is_loopback())
    };
    let ip = request.listen.map(|(ip, _)| ip).or(known.map(|base| base.ip())).or_else(guess).filter(|ip| !ip.is_unspecified());
    let ip =
        ip.ok_or_else(|| Error::Refused("say at which address the other machines reach this one: add --listen IP".into()))?;
    let port = known.map(|base| base.port()).or(existing.map(|cluster| cluster.settings.port_base));
    let given = request.listen.and_then(|(_, port)| port).map(|port| port.saturating_sub(RELAY_OFFSET));
    let base = SocketAddr::new(ip, given.or(port).unwrap_or(DEFAULT_PORT_BASE));
    if known.is_some_and(|known| known != base) || port.is_some_and(|port| port != base.port()) {
        return Err(Error::Refused(
            "`init` changes neither the address nor the ports of a machine: leave them out of --listen".into(),
        ));
    }
    checks::free("--listen", SocketAddr::new(ip, 0)).map(|_| base)
}

/// Checks a machine that is no host yet, and gives it a CA and the pageserver's first settings.
fn prepare_files(
    request: &Request<'_>,
    places: &Places,
    config: &mut Config<'_>,
    base: SocketAddr,
    joined: Option<&Member>,
) -> Result<()> {
    let authority = places.config.join(CA_DIR);
    if Registry::path_in(&authority).exists() {
        config.relocate();
    }
    let (is_new, roster) =
        (config.get("bucket").or(config.get("id")).is_none(), config.path("roster").unwrap_or(places.config.join("roster")));
    let is_incomplete =
        if is_new { joined.is_some() || Registry::path_in(&authority).exists() } else { !authority.join(CA_KEY).exists() };
    if is_incomplete || joined.is_some_and(|member| member.cluster.storage.is_none()) {
        return Err(Error::Refused(format!(
            "a new pageserver host must be a storage machine of its cluster or an empty one, and needs {} in {} from the backup: see docs/operations/servers.md",
            if is_new { "authority, credentials/s3 and pageserver.toml" } else { "authority" },
            places.config.display()
        )));
    }
    if !is_new {
        checks::same_authority(places, &ca_dir::authority(&authority)?)?;
    }
    catch_up(&authority, &roster, base, joined.map_or(Standing::Empty, Standing::Joined))?;
    if joined.is_none() {
        checks::storage_ports(places, base, &Role::OF_JOINED.into())?;
        checks::free("--listen", SocketAddr::new(base.ip(), base.port() + RELAY_OFFSET))?;
    }
    if is_new {
        without_traces(places, || choose_bucket(request, places, config))?;
    }
    if !authority.join(CA_KEY).exists() {
        ca_dir::init(&authority, CA_DAYS)?;
    }
    config.set_path("roster", &roster);
    config.save()?;
    let Some(member) = joined else { return Ok(()) };
    secret_keys::take_over(&member.machine(), &authority)?;
    member::clear(member)?;
    daemons::stop(&member.machine(), Kind::Pageserver)?;
    member::remove_files(member)
}

/// If `attempt` fails, this takes the store's keys off the disk again, with the directories that were made for them.
fn without_traces(places: &Places, attempt: impl FnOnce() -> Result<()>) -> Result<()> {
    let paths = orders::SHARED_FILES.map(|(_, name)| places.credentials().join(name));
    let before = paths.each_ref().map(fs::read);
    let new_dirs = Vec::from_iter([places.credentials(), places.config.clone()].into_iter().filter(|dir| !dir.exists()));
    attempt().inspect_err(|_| {
        for (path, before) in paths.iter().zip(before) {
            let undone = match before {
                Ok(bytes) if fs::read(path).is_ok_and(|now| now != bytes) => {
                    files::replace(path, &bytes, 0o640, Lasting::Durable)
                }
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => files::remove_if_there(path),
                _ => Ok(()),
            };
            undone.err().iter().for_each(|error| progress::line(&format!("warning: {error}")));
        }
        new_dirs.iter().for_each(|dir| _ = fs::remove_dir(dir));
    })
}

fn choose_bucket(request: &Request<'_>, places: &Places, config: &mut Config<'_>) -> Result<()> {
    let url = request.bucket.filter(|url| url.starts_with("s3://"));
    let url = url.ok_or_else(|| {
        Error::Refused("a new cluster needs a bucket that outlives its machines: add --bucket s3://NAME/PREFIX".into())
    })?;
    let (mut location, first, _lock) = (request.store.location(url)?, new_owner(Epoch(1))?, places.lock()?);
    let variables = KEY_VARIABLES.iter().filter_map(|name| Some(format!("{name}={}\n", std::env::var(name).ok()?)));
    // The file may be a pipe, so the test of the store uses the copy.
    let keys = location.credentials.as_deref().map_or(Ok(variables.collect()), |file| orders::read(file).map(|text| text.0))?;
    if keys.is_empty() {
        return Err(Error::Refused(
            "the store's keys are missing: add --s3-credentials FILE, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into(),
        ));
    }
    let authority = location.ca.as_deref().map(orders::read).transpose()?.map(|text| text.0);
    for ((setting, name), text) in orders::SHARED_FILES.into_iter().zip([keys].into_iter().chain(authority)) {
        files::replace(&places.credentials().join(name), text.as_bytes(), 0o640, Lasting::Durable)?;
        config.set(setting, Some(Value::File(name.into())));
    }
    (location.credentials, location.ca) = (config.path("s3_credentials"), config.path("s3_ca"));
    if let Some(file) = &location.key_file {
        let copy = places.credentials().join(orders::KEY_FILE);
        if *file != copy {
            files::replace(&copy, KeyFile::read(file)?.secret_text().as_bytes(), 0o640, Lasting::Durable)?;
        }
        config.set("encryption_key", Some(Value::File(orders::KEY_FILE.into())));
        location.key_file = Some(copy);
    }
    let owner = bucket::run(async {
        let bucket = location.open()?;
        match (bucket.owners().await?.last(), request.for_restore) {
            (None, false) => choice::prepare(&location, first).await.map(|_| first),
            (Some(last), true) => {
                if bucket.check_key_source().is_err() {
                    progress::line(
                        "warning: the bucket is encrypted: before the restore, give the pageserver its key file or credential",
                    );
                }
                new_owner(Epoch(last.epoch.0.saturating_add(1)))
            }
            (None, true) => Err(Error::Refused(format!("{url} has no cluster to restore: check its name and prefix"))),
            (Some(_), false) => Err(Error::Refused(format!(
                "{url} belongs to another cluster: choose another prefix, or add --for-restore to bring that one back"
            ))),
        }
    })?;
    let Location { url, endpoint, region, addressing, .. } = location;
    let texts = [
        ("bucket", Some(url)),
        ("bucket_owner", Some(owner.to_string())),
        ("s3_endpoint", endpoint),
        ("s3_region", region),
        ("s3_addressing", addressing.map(|it| it.name().into())),
    ];
    texts.into_iter().for_each(|(name, text)| config.set(name, text.map(Value::Text)));
    Ok(())
}

/// The first `up` reads the real installation, which needs a safekeeper list.
fn create(dir: &Path, places: &Places, base: SocketAddr, has_units: bool) -> Result<Cluster> {
    let mut cluster = Cluster::create(dir, base.port(), &Owner::of_postgres()?)?;
    let [listen, http_listen] =
        [PAGESERVER_OFFSET, PAGESERVER_HTTP_OFFSET].map(|it| SocketAddr::new(base.ip(), base.port() + it));
    let (config, dir, roster) = (places.file(Kind::Pageserver), places.data(Kind::Pageserver), places.config.join("roster"));
    cluster.settings.installation = Some(Installation {
        config,
        id: None,
        listen,
        http_listen,
        dir,
        roster,
        credentials: Some(places.credentials()),
        log: None,
        bucket_dir: None,
        has_units,
    });
    Ok(cluster)
}

/// Gives the plan this machine's site. `pageserver` has the id and the port that it keeps.
fn take_charge(
    machine: &Machine,
    registry: &mut Registry,
    found: &StorageApplication,
    base: SocketAddr,
    pageserver: Option<(u64, SocketAddr)>,
) -> ironpage_endpoint::Result<()> {
    let (plan, refusal) = (registry.storage.get_or_insert_default(), |why| {
        EndpointError::Refused(format!("this machine cannot be the host: {why}"))
    });
    let roster = orders::roster(machine, plan)?;
    plan.has_roster = roster.is_some();
    if plan.site(MachineId::HOST).is_none() {
        plan.sites.insert(0, Site { certified_as: registry::new_id()?, ..Site::new(MachineId::HOST, base, Vec::new()) });
        // A host that was installed by hand may do without a safekeeper.
        if roster.is_none() || found.safekeeper.is_some() || !plan.lost.is_empty() {
            plan.assign(MachineId::HOST, Role::Safekeeper, found.safekeeper, &plan::addresses(roster.as_ref()))
                .map_err(refusal)?;
        }
    }
    if !plan.sites[0].pageserver.is_some_and(|duty| duty.is_active()) {
        let listed = pageserver.into_iter().map(|(id, address)| (id, SocketAddr::new(base.ip(), address.port()))).collect();
        plan.assign(MachineId::HOST, Role::Pageserver, found.pageserver, &listed).map_err(refusal)?.stage = Stage::Listed;
    }
    (plan.sites[0].public_key, plan.sites[0].certificate) = (found.public_key.clone(), String::new());
    Ok(())
}

/// Saves the cluster, and writes the files of its daemons.
fn finish(cluster: &mut Cluster) -> Result<()> {
    let machine = cluster.machine();
    cluster.save()?;
    cluster.make_directories()?;
    service_files::create_private_dirs(&machine)?;
    control::agent::announce(&machine, Absence::Restart);
    // The agent opens the relay's socket at its start. Its endpoints run on.
    Service::Agent.stop(&machine)?;
    Daemons::of(&machine)?.iter().try_for_each(Daemons::configure)?;
    if managed::plan(&machine)?.is_some_and(|plan| plan.has_roster) {
        installed::read_installation(cluster, &machine.places().file(Kind::Pageserver))?;
        cluster.save()?;
    }
    progress::line(&format!(
        "configuration and keys are in {}; docs/operations/servers.md says which to back up",
        machine.places().config.display()
    ));
    Ok(())
}
