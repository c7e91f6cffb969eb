//! `ironpage follow`: manages followers. Each is a process that copies another server into a tenant of its own and follows its
//! WAL.
//!
//! A follower has a directory in the cluster's `follow/`: `settings.json` says which server it follows, and `progress.json` how
//! far it is; the other files are its own. Followers run the program `ironpage-follow`, which speaks to the source, so that this
//! program needs no C library.

pub mod follower;
pub mod status;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use follower::{Follower, Progress, Settings, all};
use ironpage_endpoint::api::{Kind, Reach};
use ironpage_endpoint::error::{AtPath, log_tail};
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::names::{MAIN, check_name};
use ironpage_endpoint::place::Place;
use ironpage_endpoint::process::Process;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::random::random;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error as EndpointError, interrupts, progress};
use ironpage_import::locales::collation_versions;
use ironpage_import::template::Template;
use ironpage_import::{conninfo, tenant_name};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

/// NAMEDATALEN of Postgres, without the final zero.
const SLOT_NAME_LENGTH_MAX: usize = 63;

/// What `ironpage follow` was asked to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request<'a> {
    /// `None` goes on with the server that the tenant followed before.
    pub source: Option<&'a str>,
    pub tenant: &'a str,
    pub slot: Option<&'a str>,
    pub foreground: bool,
    pub destination: Destination<'a>,
}

/// Where in its tenant a new follower puts the copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination<'a> {
    /// The branch main of a tenant that has no other.
    OwnTenant,
    /// The branch of a project, by the name that the pageserver knows.
    Project { branch: &'a str },
}

/// The tenant for a source, if the user names none: the one that follows it already, or a new one named after its host.
pub fn tenant_for(cluster: &Cluster, source: Option<&str>) -> Result<String> {
    let Some(source) = source else {
        return Err(Error::Refused(
            "name the server to follow, like `ironpage follow postgres://user@host`, or continue with an earlier one: `ironpage follow --tenant NAME`"
                .into(),
        ));
    };
    let plain = conninfo::without_secrets(source);
    for follower in all(cluster) {
        if follower.settings()?.is_some_and(|known| conninfo::without_secrets(&known.source) == plain) {
            progress::line(&format!("tenant '{}' already follows this server", follower.tenant));
            return Ok(follower.tenant);
        }
    }
    let name = tenant_name::name_of_server(source)?;
    if Follower::of(cluster, &name).settings()?.is_some() {
        return Err(Error::Refused(format!(
            "tenant '{name}' follows a server at another address. If it is the same server, use `--tenant {name}`; otherwise \
             choose another name with --tenant"
        )));
    }
    Ok(tenant_name::free_name(&cluster.machine().import_context(), name)?)
}

/// `ironpage follow CONNINFO --tenant NAME`.
pub fn follow(dir: &Path, request: Request<'_>) -> Result<()> {
    check_name(request.tenant)?;
    let (cluster, lock) = Cluster::locked(dir)?;
    let signals = interrupts::catch()?;
    let follower = Follower::of(&cluster, request.tenant);
    let process = follower.process()?;
    // A follower that was refused before it asked for a slot has nothing to continue, so another slot may be chosen.
    let begins_again = request.source.is_some() && process.is_none() && !follower.has_asked_for_slot();
    let known = follower.settings()?.filter(|_| !begins_again);
    let is_new = known.is_none();
    let former = former(known.as_ref(), request);
    match (&process, &former) {
        (Some(process), None) => {
            let (tenant, pid) = (request.tenant, process.pid);
            return Err(Error::Refused(format!(
                "the follower of tenant '{tenant}' is already running, pid {pid}; `ironpage follow --stop {tenant}` stops it"
            )));
        }
        // The user gave another address, because another server took over from the followed one.
        (Some(_), Some(_)) => follower.stop()?,
        (None, _) => {}
    }
    let was_running = process.is_some();
    let environment = conninfo::environment().into_iter().collect();
    let settings = match known {
        Some(known) => changed(known, request, environment)?,
        None => Settings { environment, ..begin(&cluster, request)? },
    };
    DirBuilder::new().recursive(true).mode(0o700).create(&follower.dir).at("create directory", &follower.dir)?;
    fs::set_permissions(&follower.dir, fs::Permissions::from_mode(0o700)).at("change the mode of", &follower.dir)?;
    files::write_json(&follower.dir.join("settings.json"), &settings, Lasting::Durable)?;
    if follower.has_slot_of_original(&settings) {
        progress::line(&format!(
            "warning: this follower moves slot {} forward, which belongs to the cluster that this one was copied from. The source \
             may then remove WAL that the original still needs",
            settings.slot
        ));
    }
    if request.foreground {
        let mut command = follower.command(&cluster)?;
        let own = Process::of(std::process::id() as i32);
        own.map_or(Ok(()), |own| own.write(&follower.pid_file))?;
        drop(lock);
        // `exec` gives these signals their default effect again.
        drop(signals);
        let program = PathBuf::from(command.get_program());
        return Err(EndpointError::Program { program, source: command.exec() }.into());
    }
    let process = follower.spawn(&cluster)?;
    drop(lock);
    match follower.wait_begun(&process, &signals) {
        Ok(begun) => {
            report(&follower, &process, &begun);
            if request.destination == Destination::OwnTenant {
                let create = format!("ironpage branch create NAME --tenant {}", follower.tenant);
                progress::line(&format!("`ironpage status` shows how far it is; `{create}` makes a branch"));
            }
            if let Some(former) = &former {
                follower.tell_of_former_slot(former);
            }
            Ok(())
        }
        Err(error) => {
            if let Some(former) = former {
                let (cluster, _lock) = Cluster::locked(dir)?;
                follower.stop()?;
                files::write_json(&follower.dir.join("settings.json"), &former, Lasting::Durable)?;
                let source = conninfo::without_secrets(&former.source);
                if was_running {
                    follower.spawn(&cluster)?;
                    progress::line(&format!("still following {source}, as before"));
                } else {
                    files::remove_if_there(&follower.dir.join("progress.json"))?;
                    progress::line(&format!(
                        "the server to follow is still {source}; `ironpage follow --tenant {}` continues with it",
                        request.tenant
                    ));
                }
            }
            // Remove a new follower that never began, without a trace. Report the first failure, not one of the cleanup.
            if is_new && !follower.has_asked_for_slot() {
                let _ = follower.stop();
                let _ = files::remove_if_there(&follower.dir);
                let _ = cluster.api().delete_tenant(request.tenant, Reach::Alone);
            }
            Err(error)
        }
    }
}

/// The follower's settings until now, if the user gives another address than theirs.
fn former(known: Option<&Settings>, request: Request<'_>) -> Option<Settings> {
    let plain = |source: &str| conninfo::without_secrets(source);
    known.filter(|known| request.source.is_some_and(|source| plain(source) != plain(&known.source))).cloned()
}

fn report(follower: &Follower, process: &Process, begun: &Progress) {
    let what = match begun.state.as_str() {
        "backup" => "takes a base backup".to_string(),
        "streaming" => format!("streams from {}", begun.received_lsn),
        "waiting" => format!("waits: {}", begun.message),
        _ => "starts".to_string(),
    };
    progress::line(&format!("follower of {} {what}, pid {}; its log is {}", begun.source, process.pid, follower.log.display()));
    begun.warnings.iter().for_each(|warning| progress::line(&format!("WARNING: {warning}")));
}

/// The settings of a known follower, with the user's changes.
fn changed(mut known: Settings, request: Request<'_>, environment: BTreeMap<String, String>) -> Result<Settings> {
    if let Some(slot) = request.slot.filter(|slot| *slot != known.slot) {
        return Err(Error::Refused(format!(
            "tenant '{}' uses slot '{}', not '{slot}', and only that slot has the WAL that it still needs: leave out --slot",
            known.tenant, known.slot
        )));
    }
    // This may be another address of the same server. The follower checks whether it can go on there.
    if let Some(source) = request.source {
        known.source = source.to_string();
    }
    if request.source.is_some() || !environment.is_empty() {
        known.environment = environment;
    }
    Ok(known)
}

/// Makes a tenant for a new follower, and returns the follower's settings.
fn begin(cluster: &Cluster, request: Request<'_>) -> Result<Settings> {
    let tenant = request.tenant;
    let Some(source) = request.source else {
        return Err(Error::Refused(format!(
            "tenant '{tenant}' does not follow a server yet: name one, like `ironpage follow postgres://user@host --tenant {tenant}`"
        )));
    };
    if tenant == MAIN {
        return Err(Error::Refused(
            "tenant 'main' is the cluster's own: choose another tenant for the followed server with --tenant".into(),
        ));
    }
    let slot = match request.slot {
        Some(slot) => slot.to_string(),
        None => unique_slot_name(tenant)?,
    };
    let fits = (1..=SLOT_NAME_LENGTH_MAX).contains(&slot.len())
        && slot.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    if !fits {
        return Err(Error::Refused(format!("'{slot}' cannot be a slot name: use 1 to 63 lower-case letters, digits and '_'")));
    }
    check_slot_is_free(cluster, tenant, source, &slot)?;
    let template = Template::of(&cluster.machine().import_context(), &Programs::find()?, &Owner::of_postgres()?)?;
    let icu_versions = collation_versions(&template.directory.dir)?.icu;
    let api = cluster.api();
    let there = match api.find_tenant(tenant)? {
        // An interrupted attempt left this tenant.
        Some(there) if api.branches(tenant)?.is_empty() => there,
        Some(there) if request.destination != Destination::OwnTenant => there,
        Some(_) => {
            return Err(Error::Refused(format!(
                "tenant '{tenant}' already has branches: choose another tenant for the followed server with --tenant"
            )));
        }
        None => api.create_tenant(tenant, None)?,
    };
    Ok(Settings {
        source: source.to_string(),
        slot,
        slot_is_unique: request.slot.is_none(),
        tenant: tenant.to_string(),
        tenant_id: there.id.to_string(),
        branch: match request.destination {
            Destination::OwnTenant => MAIN.into(),
            Destination::Project { branch } => branch.into(),
        },
        environment: BTreeMap::new(),
        icu_versions,
    })
}

/// Refuses the slot of another follower of this cluster. The source would refuse it too, but cannot say whose it is.
fn check_slot_is_free(cluster: &Cluster, own: &str, source: &str, slot: &str) -> Result<()> {
    let plain = conninfo::without_secrets(source);
    let mut others = all(cluster).into_iter().filter_map(|follower| follower.settings().ok().flatten());
    match others.find(|other| other.tenant != own && other.slot == slot && conninfo::without_secrets(&other.source) == plain) {
        None => Ok(()),
        Some(Settings { tenant, .. }) => Err(Error::Refused(format!(
            "the follower of tenant '{tenant}' uses slot '{slot}' of this server: choose another name with --slot, or leave --slot out"
        ))),
    }
}

/// A slot name that nobody else chooses. A slot of this name is ours, even if the follower died while it made the slot.
fn unique_slot_name(tenant: &str) -> Result<String> {
    let mut suffix = [0; 4];
    random(&mut suffix)?;
    Ok(slot_name(tenant, u32::from_le_bytes(suffix)))
}

/// `ironpage_`, the tenant's name in characters that slots may have, shortened if necessary, and the number.
fn slot_name(tenant: &str, number: u32) -> String {
    let name = tenant.to_ascii_lowercase().replace('-', "_");
    let name: String = format!("ironpage_{name}").chars().take(SLOT_NAME_LENGTH_MAX - "_00000000".len()).collect();
    format!("{name}_{number:08x}")
}

/// What to do with the replication slot at the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Slot {
    /// The slot keeps WAL at the source, so that following can go on.
    Keep,
    Drop,
    /// Ends following without asking the source, which may be gone.
    Forget,
}

impl Slot {
    pub fn of_flags(drop_slot: bool, forget_slot: bool) -> Slot {
        match (drop_slot, forget_slot) {
            (true, _) => Slot::Drop,
            (_, true) => Slot::Forget,
            _ => Slot::Keep,
        }
    }
}

/// `ironpage follow --stop NAME`.
pub fn stop(dir: &Path, tenant: &str, slot: Slot) -> Result<()> {
    let (cluster, _lock) = Cluster::locked(dir)?;
    let follower = Follower::of(&cluster, tenant);
    let settings = follower.settings()?;
    let settings = settings.ok_or_else(|| {
        Error::Refused(format!("tenant '{tenant}' does not follow a server: `ironpage status` lists those that do"))
    })?;
    let was_refused = follower.is_refused();
    follower.stop()?;
    if !follower.has_asked_for_slot() && (was_refused || slot != Slot::Keep) {
        files::remove_if_there(&follower.dir)?;
        progress::line(&format!("stopped for good; the follower had made no slot. Tenant '{tenant}' stays"));
        return Ok(());
    }
    if slot == Slot::Keep && was_refused {
        progress::line(&format!(
            "the follower had stopped already, because it cannot continue. Slot {} may still keep WAL at the source: `ironpage \
             follow --stop {tenant} --drop-slot` gives it up",
            settings.slot
        ));
        return Ok(());
    }
    if slot == Slot::Keep {
        progress::line(&format!(
            "stopped; slot {} keeps WAL at the source until you continue with `ironpage follow --tenant {tenant}`, or give it up \
             with `ironpage follow --stop {tenant} --drop-slot`",
            settings.slot
        ));
        return Ok(());
    }
    if slot == Slot::Forget || follower.has_slot_of_original(&settings) {
        follower.tell_of_slot(&settings);
        files::remove_if_there(&follower.dir)?;
        progress::line(&format!("stopped for good, but the slot is not dropped; tenant '{tenant}' stays with its branches"));
        return Ok(());
    }
    let mut command = follower.command(&cluster)?;
    let log = File::options().append(true).create(true).open(&follower.log).at("open", &follower.log)?;
    let program = PathBuf::from(command.get_program());
    let status = command.arg("--drop-slot").stderr(log).status().map_err(|source| EndpointError::Program { program, source })?;
    if !status.success() {
        return Err(Error::Refused(format!(
            "stopped, but slot {} is not dropped. If the source is gone for good, use --forget-slot instead. The end of the \
             log, {}:\n{}",
            settings.slot,
            follower.log.display(),
            log_tail(&follower.log)
        )));
    }
    files::remove_if_there(&follower.dir)?;
    progress::line(&format!("stopped for good, slot {} is dropped; tenant '{tenant}' stays with its branches", settings.slot));
    Ok(())
}

/// Starts the followers that are down, except those that were refused or stopped by hand.
pub(crate) fn start_all(cluster: &Cluster) -> Result<()> {
    for follower in all(cluster) {
        if follower.process()?.is_none() && !follower.is_refused() && follower.should_run() {
            let process = follower.spawn(cluster)?;
            progress::line(&format!("follower of tenant {} started, pid {}", follower.tenant, process.pid));
        }
    }
    Ok(())
}

/// Tells the user about all slots before `destroy` deletes what is known about the followers. The slots are not dropped, because
/// a copy of the cluster may need them.
pub(crate) fn tell_of_slots(cluster: &Cluster) {
    for follower in all(cluster) {
        match follower.settings() {
            Ok(Some(settings)) => follower.tell_of_slot(&settings),
            Ok(None) => {}
            Err(error) => {
                progress::line(&format!("tenant '{}' may have a slot at the server it follows: {error}", follower.tenant))
            }
        }
    }
}

/// Refuses if a follower of this tenant is running.
pub(crate) fn check_stopped(cluster: &Cluster, tenant: &str) -> Result<()> {
    match Follower::of(cluster, tenant).process()? {
        None => Ok(()),
        Some(process) => Err(Error::Refused(format!(
            "tenant '{tenant}' still follows a server (pid {}): run `ironpage follow --stop {tenant} --drop-slot` first",
            process.pid
        ))),
    }
}

/// Stops the follower of a deleted tenant, and removes its files.
pub(crate) fn forget(cluster: &Cluster, tenant: &str) -> Result<()> {
    let follower = Follower::of(cluster, tenant);
    let Some(settings) = follower.settings()? else { return Ok(()) };
    follower.stop()?;
    follower.tell_of_slot(&settings);
    files::remove_if_there(&follower.dir)?;
    Ok(())
}

/// Warns a user who takes the latest state of `branch`, if that branch follows a server and is behind it.
pub fn warn_if_behind(cluster: &Cluster, tenant: &str, branch: &str) {
    let followed = cluster.api().branch(tenant, branch).ok().filter(|branch| branch.kind == Kind::Follow);
    if let Some(why) = followed.and_then(|branch| Follower::of(cluster, &branch.tenant).why_behind()) {
        progress::line(&format!("warning: the followed server may have later commits: {why}"));
    }
}

/// Refuses a branch that follows another server: only its follower may write to it.
pub(crate) fn check_writable(place: &Place) -> Result<()> {
    if place.branch.kind != Kind::Follow {
        return Ok(());
    }
    let (tenant, branch) = (&place.branch.tenant, &place.branch.name);
    Err(Error::Refused(format!(
        "branch '{branch}' of tenant '{tenant}' follows another server, so you cannot write to it: `ironpage branch create NAME \
         --from {branch} --tenant {tenant}` makes a branch that you can write to, and `ironpage endpoint start NAME --branch \
         {branch} --tenant {tenant} --at LSN|TIMESTAMP` shows it as it was"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn generated_slot_names_are_valid() {
        assert_eq!(slot_name("Prod-1", 0xAB), "ironpage_prod_1_000000ab");
        assert_eq!(slot_name(&"x".repeat(63), u32::MAX).len(), 63);
    }

    #[test]
    fn a_follower_can_change_its_source_but_not_its_slot() {
        let known = Settings {
            icu_versions: BTreeSet::new(),
            source: "host=a".into(),
            slot: "s".into(),
            slot_is_unique: false,
            tenant: "t".into(),
            tenant_id: "00".into(),
            branch: "main".into(),
            environment: BTreeMap::from([("PGPASSWORD".into(), "old".into())]),
        };
        let password = |word: &str| BTreeMap::from([("PGPASSWORD".to_string(), word.to_string())]);
        let request =
            Request { source: Some("host=b"), tenant: "t", slot: None, foreground: false, destination: Destination::OwnTenant };
        let told = changed(known.clone(), request, password("new")).unwrap();
        assert_eq!((told.source.as_str(), told.environment), ("host=b", password("new")));
        assert_eq!(changed(known.clone(), request, BTreeMap::new()).unwrap().environment, BTreeMap::new());
        let going_on = Request { source: None, ..request };
        assert_eq!(changed(known.clone(), going_on, BTreeMap::new()).unwrap().environment, password("old"));
        assert_eq!(changed(known.clone(), going_on, password("new")).unwrap().environment, password("new"));
        assert!(changed(known, Request { slot: Some("other"), ..request }, BTreeMap::new()).is_err());
    }
}
