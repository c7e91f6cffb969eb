//! `ironpage restore`: makes a cluster from a bucket.
//!
//! The pageserver rebuilds the data when it starts with an empty directory and a new epoch. This command decides whether that
//! may happen (`source`), goes back to `--at` (`rewind`), and says what came back (`report`). A [`Plan`] in `cluster.json` lets
//! it continue after a kill, and keeps `up` from serving a half-restored cluster.

mod control_plane;
mod installed;
mod main_endpoint;
pub mod report;
pub mod request;
pub mod rewind;
mod source;

use crate::bucket::{self, choice, copy};
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::settings::bucket::BucketSettings;
use crate::settings::restore::Plan;
use crate::{certs, daemons, down, process_monitor, processes, recover, time, up};
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::progress;
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::user::Owner;
use ironpage_import::upload;
use ironpage_layout::bucket::Epoch;
use main_endpoint::start_main;
use report::{Lag, Report};
use request::Request;
use source::Source;
use std::path::Path;

/// `show` gets the report as soon as the data is back, also if the restore then fails.
pub fn restore(dir: &Path, request: &Request, show: impl FnOnce(&Report) -> Result<()>) -> Result<()> {
    if let Some(file) = &request.config {
        return installed::restore(dir, file, request, show);
    }
    let (signals, programs, _lock) = up::begin(dir)?;
    programs.check_daemons().inspect_err(|_| up::remove_unused(dir))?;
    let (mut cluster, mut plan) = match Cluster::open(dir) {
        Err(Error::NoCluster(_)) => bucket::run_until(&signals, create(dir, request)).inspect_err(|_| up::remove_unused(dir))?,
        opened => bucket::run_until(&signals, resume(opened?, request))?,
    };
    if request.tls && !cluster.settings.tls {
        // An interrupted restore may have left daemons without TLS.
        if processes::first_running(&cluster)?.is_some() {
            down::down(&cluster)?;
        }
        cluster.settings.tls = true;
        cluster.save()?;
    }
    if cluster.settings.tls {
        certs::provide(&cluster)?;
        cluster.log_in()?;
    } else {
        progress::line("note: without --tls, the new cluster trusts every user of this machine, whatever the old one did");
    }
    let rebuilt = bucket::run_until(&signals, acquire(&mut cluster, &mut plan, request))
        .and_then(|()| rebuild(&mut cluster, plan, &programs, &signals));
    let mut report = rebuilt.inspect_err(|_| {
        // Report the first failure, not one of the cleanup.
        let _ = down::down(&cluster);
        progress::line("the restore has not finished; the same command continues it");
    })?;
    // The report matters even if Postgres does not start.
    let started = start_main(&cluster, &programs, &signals).map(|connstr| report.connstr = connstr);
    show(&report)?;
    control_plane::tell_next_step(&cluster, &report.recovery);
    if let Some(file) = request.store.encryption_key.as_ref().filter(|_| request.to.is_some()) {
        progress::line(&format!(
            "note: this cluster keeps using {}. If the original needs that file too, do not rotate or retire keys here",
            file.display()
        ));
    }
    if !request.no_restart {
        process_monitor::spawn(&cluster, &programs)?;
    }
    // A copy of a running cluster is always some seconds behind, and nothing is lost.
    let is_drill =
        request.to.is_some() && !request.allow_lag && report.lags() && bucket::run_until(&signals, still_runs(request))?;
    let verified = if request.to.is_some() { verify(&cluster, &signals) } else { Ok(()) };
    started.and_then(|()| report.verdict(if is_drill { Lag::Allowed } else { request.lag() })).and(verified)
}

/// A restore reads only what its start needs, so it would miss damage in all other objects.
fn verify(cluster: &Cluster, signals: &Signals) -> Result<()> {
    progress::line("the cluster runs; checking all objects of the copy");
    let all =
        crate::scrub::run(cluster, || signals.take().map_or(Ok(()), |_| Err(ironpage_endpoint::Error::Interrupted.into())))?;
    crate::scrub::in_words(&all).iter().for_each(|line| progress::line(line));
    let advice = "If the old cluster still runs, `ironpage scrub` there may repair the original";
    crate::scrub::verdict(&all).map_err(|error| Error::Refused(format!("in the restored cluster, {error}. {advice}")))
}

async fn still_runs(request: &Request) -> Result<bool> {
    let [from, _] = request.locations()?;
    Ok(matches!(Source::open(&from).await?.check_silent().await, Err(Error::Refused(_))))
}

/// Checks all that can be checked before the old cluster is affected, and then saves the new one.
async fn create(dir: &Path, request: &Request) -> Result<(Cluster, Plan)> {
    let [from, to] = request.locations()?;
    let mut cluster = up::create(dir, request.port_base, &Owner::of_postgres()?)?;
    choice::check_key_file(&cluster, &to)?;
    let (outside, source) = (choice::if_outside(&cluster, to.clone())?, Source::open(&from).await?);
    source.check_tenants(request.at).await?;
    let settings = BucketSettings {
        outside,
        encryption_key: to.key_file.clone(),
        limits: request.limits,
        ..BucketSettings::new(Epoch(source.owner.epoch.0.saturating_add(1)))?
    };
    if request.to.is_some() {
        choice::prepare(&to, settings.owner).await?;
    } else {
        if !request.take_over {
            source.check_silent().await?;
        }
        to.probe().await?;
    }
    let plan = Plan { source: from.url, at_us: request.at, has_bucket: false, latest: None };
    (cluster.settings.has_main, cluster.settings.restore) = (true, Some(plan.clone()));
    cluster.settings.cores.apply(request.cores);
    cluster.save_bucket(settings)?;
    Ok((cluster, plan))
}

async fn resume(cluster: Cluster, request: &Request) -> Result<(Cluster, Plan)> {
    let Some((plan, settings)) = cluster.settings.restore.clone().zip(cluster.settings.bucket.clone()) else {
        return Err(Error::Refused(format!(
            "there is a cluster in {} already: `ironpage up` starts it, `--dir DIR` names an empty directory for the restore, and \
             `ironpage branch restore` takes one branch back in time",
            cluster.dir.display()
        )));
    };
    let [from, to] = request.locations()?;
    if from.url != plan.source || to.url != settings.location(&cluster.dir).url || request.at.is_some() != plan.at_us.is_some() {
        return Err(plan.refusal());
    }
    // '5 minutes ago' means another time by now.
    let at = plan.at_us.map(|at_us| format!(", to {} as first asked", time::local(at_us)));
    progress::line(&format!("continuing the restore from {}{}", plan.source, at.unwrap_or_default()));
    if !plan.has_bucket && request.to.is_none() && !request.take_over {
        let source = Source::open(&from).await?;
        if source.owner != settings.owner {
            source.check_silent().await?;
        }
    }
    if settings.encryption_key.is_some() && to.key_file.is_none() {
        return Err(Error::Refused("the restore began with --encryption-key: give that again".into()));
    }
    choice::check_key_file(&cluster, &to)?;
    let mut cluster = up::moved(cluster, request.port_base)?;
    cluster.settings.cores.apply(request.cores);
    cluster.save_bucket(BucketSettings {
        encryption_key: to.key_file.clone(),
        outside: choice::if_outside(&cluster, to)?,
        limits: request.limits.or(settings.limits),
        ..settings
    })?;
    Ok((cluster, plan))
}

/// Makes the cluster the owner of the source, or of a copy.
async fn acquire(cluster: &mut Cluster, plan: &mut Plan, request: &Request) -> Result<()> {
    let Some(owner) = cluster.settings.bucket.as_ref().map(|settings| settings.owner) else { return Ok(()) };
    let [from, to] = request.locations()?;
    let target = to.open()?;
    // Also if an earlier attempt has done it, because the store may have lost that object since.
    choice::own(&target, owner).await?;
    if plan.has_bucket {
        return Ok(());
    }
    let source = from.open()?;
    if request.to.is_some() {
        copy::copy(&source, &target, owner).await?;
        if source.owners().await?.iter().any(|other| other.epoch >= owner.epoch) {
            return Err(Error::Refused(format!(
                "{} got a new owner during the copy: begin again with another --dir and --to",
                from.url
            )));
        }
        copy::finish(&target).await?;
    } else if request.take_over {
        source::let_old_owner_notice(&source, owner).await?;
    }
    plan.has_bucket = true;
    cluster.save_restore_plan(plan)
}

fn rebuild(cluster: &mut Cluster, mut plan: Plan, programs: &Programs, signals: &Signals) -> Result<Report> {
    cluster.make_directories()?;
    up::start_daemons(cluster, programs, signals)?;
    let emptied =
        || Error::Refused(format!("the pageserver found no tenant in {}: check that the store lists its objects", plan.source));
    let recovery = daemons::last_recovery(cluster).ok_or_else(emptied)?;
    let rewound = rewind::rewind(cluster, &mut plan)?;
    if let Err(error) = upload::wait(&cluster.api(), Some(signals), |tenant, _| tenant.metadata_in_bucket) {
        progress::line(&format!("warning: the new cluster has not written to its bucket yet: {error}"));
    }
    if !recover::holds_up(&recovery.unrecovered, cluster, MAIN) {
        if let Some(main) = cluster.api().find_tenant(MAIN)? {
            cluster.settings.tenant = main.id;
        }
        if cluster.api().find_branch(MAIN, MAIN)?.is_none() {
            cluster.settings.endpoints.clear();
        }
    }
    cluster.settings.restore = None;
    cluster.settings.restored_to_us = plan.at_us.filter(|_| !recovery.unrecovered.is_empty());
    let report = Report { recovery, at_us: plan.at_us, rewound, connstr: None };
    report.warn_of_losses();
    cluster.save()?;
    Ok(report)
}
