//! `ironpage restore --config`: gives a bucket to a newly installed cluster, whose pageserver then rebuilds the data.

use super::report::Report;
use super::request::Request;
use super::source::{self, Source};
use super::{control_plane, main_endpoint};
use crate::bucket::{self, choice};
use crate::cluster::{Cluster, DEFAULT_PORT_BASE};
use crate::daemon_kind::Kind;
use crate::daemons::{self, ANSWER_TIMEOUT};
use crate::error::{Error, Result};
use crate::settings::bucket::BucketSettings;
use crate::{daemon_config, installed, process_monitor, up};
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::user::Owner;
use ironpage_layout::bucket::{Epoch, Owner as BucketOwner};
use std::path::Path;

pub fn restore(dir: &Path, file: &Path, request: &Request, show: impl FnOnce(&Report) -> Result<()>) -> Result<()> {
    let (signals, programs, _lock) = up::begin(dir)?;
    let mut cluster = acquire(dir, file, request, &signals).inspect_err(|_| up::remove_unused(dir))?;
    cluster.save()?;
    cluster.make_directories()?;
    up::start_daemons(&mut cluster, &programs, &signals)?;
    let emptied = || Error::Refused("the pageserver has restored nothing: check that its directory was empty".into());
    let recovery = daemons::last_recovery(&cluster).ok_or_else(emptied)?;
    let mut report = Report { recovery, at_us: None, rewound: Vec::new(), connstr: None };
    report.warn_of_losses();
    installed::adopt_main(&mut cluster)?;
    let started = main_endpoint::start_main(&cluster, &programs, &signals).map(|connstr| report.connstr = connstr);
    show(&report)?;
    control_plane::tell_next_step(&cluster, &report.recovery);
    process_monitor::spawn(&cluster, &programs)?;
    started.and_then(|()| report.verdict(request.lag()))
}

/// Checks all that can be checked before the old cluster is affected, and then takes the bucket. This can be repeated.
fn acquire(dir: &Path, file: &Path, request: &Request, signals: &Signals) -> Result<Cluster> {
    let mut cluster = match Cluster::open(dir) {
        Err(Error::NoCluster(_)) => Cluster::create(dir, request.port_base.unwrap_or(DEFAULT_PORT_BASE), &Owner::of_postgres()?)?,
        Ok(cluster) if cluster.settings.has_main || cluster.installed().is_none() => {
            return Err(Error::Refused(format!("there is a cluster in {} already: `ironpage up` starts it", dir.display())));
        }
        opened => opened?,
    };
    installed::read_installation(&mut cluster, file)?;
    cluster.log_in()?;
    installed::check_safekeepers(&cluster)?;
    let values = daemon_config::values(Kind::Pageserver, file)?;
    if let Some(setting) = ["etcd", "map"].into_iter().find(|setting| values.contains_key(*setting)) {
        return Err(Error::Refused(format!(
            "a restore brings all tenants to one pageserver, which then makes a new cluster map: take {setting} out of {}, and put it \
             back afterwards",
            file.display()
        )));
    }
    let owner: Option<BucketOwner> = values.get("bucket_owner").and_then(|text| text.parse().ok());
    let (mut location, owner) = installed::bucket_location(&cluster)?
        .zip(owner)
        .ok_or_else(|| Error::Refused(format!("{} names no bucket", file.display())))?;
    // A systemd credential is only the pageserver's.
    location.key_file = location.key_file.or(request.store.encryption_key.clone());
    let is_new = check_new(&cluster);
    bucket::run_until(signals, async {
        let source = Source::open(&location).await?;
        if source.owner == owner {
            return Ok(());
        }
        is_new?;
        let next = BucketSettings::new(Epoch(source.owner.epoch.0.saturating_add(1)))?.owner;
        if owner.epoch != next.epoch {
            return Err(Error::Refused(format!(
                "a restore needs a new name in the bucket: write bucket_owner = \"{next}\" into {}",
                file.display()
            )));
        }
        source.check_tenants(None).await?;
        if !request.take_over {
            source.check_silent().await?;
        }
        location.probe().await?;
        let bucket = location.open()?;
        choice::own(&bucket, owner).await?;
        if request.take_over { source::let_old_owner_notice(&bucket, owner).await } else { Ok(()) }
    })?;
    Ok(cluster)
}

/// Refuses daemons that have data, or may have some.
fn check_new(cluster: &Cluster) -> Result<()> {
    let safekeepers = daemons::safekeepers(cluster);
    for (daemon, state) in safekeepers.iter().zip(daemons::states(&safekeepers, ANSWER_TIMEOUT)?) {
        let (name, roster) = (daemon.name(), cluster.roster_file());
        let why = match state.reply() {
            Some(reply) if reply.timelines.is_empty() => continue,
            Some(_) => format!("{name} has data: keep the old bucket_owner, and run `ironpage up --config` instead"),
            None => format!("{name} does not answer, and may have data: start it, or take it out of {}", roster.display()),
        };
        return Err(Error::Refused(format!("a restore gives up the commits that only the safekeepers have, and {why}")));
    }
    let dir = cluster.pageserver_dir();
    match std::fs::read_dir(&dir).is_ok_and(|entries| entries.flatten().any(|entry| entry.file_name() != "lost+found")) {
        true => Err(Error::Refused(format!("a restore needs an empty pageserver: move the content of {} away", dir.display()))),
        false => Ok(()),
    }
}
