//! Reads an installed cluster's configuration, and checks its safekeepers and bucket, which may be older than this machine.

use crate::bucket::options::StoreOptions;
use crate::cluster::Cluster;
use crate::daemon_kind::Kind;
use crate::daemons::{self, ANSWER_TIMEOUT, State};
use crate::error::{Error, Result};
use crate::settings::installation::{INSTALLED_DIR, Installation};
use crate::settings::safekeepers::Set;
use crate::settings::telemetry::Telemetry;
use crate::{daemon_config, recover};
use ironpage_agent::machine::{deposed, units};
use ironpage_auth::Denied;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::progress;
use ironpage_import::new_tenant;
use ironpage_s3::Location;
use std::path::Path;
use std::str::FromStr;

/// Says which safekeepers answer. Fails if too few do, because everything else would wait for them.
pub fn check_safekeepers(cluster: &Cluster) -> Result<()> {
    let safekeepers = daemons::safekeepers(cluster);
    let states = daemons::states(&safekeepers, ANSWER_TIMEOUT)?;
    for (daemon, state) in safekeepers.iter().zip(&states) {
        progress::line(&match state {
            State::Elsewhere(Err(why)) => format!("WARNING: {why}"),
            _ => format!("{:<14} {:<8} {}", daemon.name(), "answers", daemon.peer.address),
        });
    }
    let (answering, all) = (states.iter().filter_map(State::reply).count(), states.len());
    if answering > all / 2 {
        return Ok(());
    }
    if cluster.machine().manages_storage() && states.iter().any(says_removed) {
        return Err(Error::Refused(format!("this machine {}. {}", deposed::WHAT, deposed::WAY_OUT)));
    }
    let step =
        if cluster.machine().manages_storage() { "run `ironpage up`" } else { "check `systemctl status ironpage-safekeeper`" };
    Err(Error::Refused(format!(
        "{answering} of the {all} safekeepers in {} answer, and a majority is needed: {step} on \
         their machines",
        cluster.roster_file().display()
    )))
}

/// Whether another machine has become the pageserver host. Only a running agent notes that, so this also asks the safekeepers.
pub(crate) fn is_deposed(cluster: &Cluster) -> bool {
    let ask = || daemons::states(&daemons::safekeepers(cluster), ANSWER_TIMEOUT).unwrap_or_default();
    let machine = cluster.machine();
    deposed::check(&machine).is_err() || machine.manages_storage() && cluster.log_in().is_ok() && ask().iter().any(says_removed)
}

fn says_removed(state: &State) -> bool {
    matches!(state, State::Elsewhere(Err(why)) if why.ends_with(&Denied::Removed.to_string()))
}

/// The first `up` on this machine takes over the tenant main that the pageserver has recovered. If there is none although the
/// safekeepers have data, a new and empty database would hide that loss.
pub fn adopt_main(cluster: &mut Cluster) -> Result<()> {
    if recover::holds_up(&recover::unrecovered(cluster)?, cluster, MAIN) {
        return Ok(());
    }
    if let Some(main) = cluster.api().find_tenant(MAIN)? {
        (cluster.settings.tenant, cluster.settings.has_main) = (main.id, new_tenant::is_complete(&main));
        if cluster.settings.has_main && cluster.api().find_branch(MAIN, MAIN)?.is_none() {
            cluster.settings.endpoints.clear();
        }
        return cluster.save();
    }
    if !have_timelines(cluster)? {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the safekeepers have the data of a cluster, but the pageserver has found no tenant main. Run `ironpage down`, give it that \
         cluster's `bucket` and `bucket_owner`, empty {}, and try again",
        cluster.pageserver_dir().display()
    )))
}

fn have_timelines(cluster: &Cluster) -> Result<bool> {
    let states = daemons::states(&daemons::safekeepers(cluster), ANSWER_TIMEOUT)?;
    Ok(states.iter().filter_map(State::reply).any(|reply| !reply.timelines.is_empty()))
}

/// The pageserver has checked the text.
fn parsed<T: FromStr>(text: Option<&str>) -> Option<T> {
    text?.parse().ok()
}

/// Where the bucket is, if there is one.
pub fn bucket_location(cluster: &Cluster) -> Result<Option<Location>> {
    let Some(installation) = cluster.installed() else {
        return Ok(cluster.settings.bucket.as_ref().map(|settings| settings.location(&cluster.dir)));
    };
    Ok(daemon_config::bucket_location(&daemon_config::values(Kind::Pageserver, &installation.config)?))
}

/// Takes over what the pageserver's configuration file says now. The caller saves.
pub fn read_installation(cluster: &mut Cluster, file: &Path) -> Result<()> {
    let file = std::path::absolute(file).at("find", file)?;
    let has_units = std::fs::canonicalize(INSTALLED_DIR).is_ok_and(|dir| dir == cluster.dir) && units::is_running();
    if has_units && file != daemon_config::default_file(Kind::Pageserver) {
        let wanted = daemon_config::default_file(Kind::Pageserver);
        return Err(Error::Refused(format!("the pageserver's unit reads {}: move the file there", wanted.display())));
    }
    let values = daemon_config::values(Kind::Pageserver, &file)?;
    let text = |name: &str| values.get(name).map(String::as_str);
    let needed = |name: &str| {
        text(name).ok_or_else(|| Error::Refused(format!("{} lacks the setting {name}, which `ironpage` needs", file.display())))
    };
    let address = |name: &str| {
        let found = std::net::ToSocketAddrs::to_socket_addrs(needed(name)?).ok().and_then(|mut all| all.next());
        found.ok_or_else(|| Error::Refused(format!("{name} in {} leads to no address", file.display())))
    };
    let location = text("bucket").map(|url| StoreOptions::default().location(url)).transpose()?;
    let installation = Installation {
        id: parsed(text("id")),
        listen: address("listen")?,
        http_listen: address("http_listen")?,
        dir: needed("dir")?.into(),
        roster: needed("roster")?.into(),
        credentials: text("credentials").map(Into::into),
        log: text("log").map(Into::into),
        bucket_dir: location.and_then(|location| location.directory()),
        has_units,
        config: file.clone(),
    };
    cluster.settings.safekeepers = Set::of_roster(&installation.read_roster()?);
    cluster.settings.telemetry =
        Telemetry { log_format: parsed(text("log_format")), otlp_endpoint: parsed(text("otlp_endpoint")) };
    cluster.settings.installation = Some(installation);
    Ok(())
}
