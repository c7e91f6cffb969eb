//! `ironpage safekeeper list`. Works when nothing runs.

use super::moves::{self, Progress};
use super::survey::is_written;
use crate::cluster::Cluster;
use crate::daemons::Daemon;
use crate::error::{Error, Result};
use crate::settings::installation::Installation;
use crate::settings::safekeepers::{Entry, Role};
use crate::{catalogue, pageserver};
use ironpage_endpoint::api::{Branch, Member};
use ironpage_endpoint::progress;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(500);
const SAY_EVERY: Duration = Duration::from_secs(5);
/// The pageserver's answer waits for the other pageservers and for the cluster map, so single answers may be late.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Once all branches are in place, the scheduler takes the safekeepers that leave off the list. It normally needs a few seconds.
const SETTLE_MAX: Duration = Duration::from_secs(30);

/// What `--json` prints. Scripts rely on it.
#[derive(Serialize)]
pub struct Listing {
    pub copies: usize,
    pub safekeepers: Vec<Row>,
    /// Whether a change has yet to be completed.
    pub changing: bool,
    /// Null unless a change is under way and the pageserver answers.
    pub progress: Option<Progress>,
}

#[derive(Serialize)]
pub struct Row {
    pub id: Member,
    pub name: String,
    /// running, starting, stopped, dead, lost or refused; on another machine, running or unreachable.
    pub state: &'static str,
    pub role: Role,
    /// Null once it has left the roster.
    pub listen: Option<String>,
    /// Where the data really is, if the cluster's directory has a link.
    pub data_dir: PathBuf,
    /// Number of branches of which it is a member.
    pub branches: usize,
    pub replaced_by: Option<Member>,
}

/// Waits until the pageserver has carried out the present roster. Says now and then what it waits for.
pub fn wait(dir: &Path) -> Result<()> {
    let (mut said_at, mut answered_at, mut done_at) = (Instant::now(), Instant::now(), None);
    loop {
        // This also gives the pageserver time to read a roster that was just edited.
        std::thread::sleep(LOOK_EVERY);
        let cluster = Cluster::open(dir)?;
        cluster.installed().map(Installation::read_roster).transpose()?;
        let moves = match moves::ask(&cluster) {
            Err(Error::Endpoint(error)) if error.may_pass() && answered_at.elapsed() < SILENCE_MAX => continue,
            asked => asked?.filter(|moves| moves.serial == Some(cluster.settings.safekeepers.serial)),
        };
        answered_at = Instant::now();
        // Without a list in the map, each pageserver reads its own copy of the file.
        if cluster.map().is_some_and(|map| map.safekeepers().is_some()) {
            pageserver::share_roster(&cluster)?;
        }
        let text = match moves.as_ref().map(Progress::of) {
            Some(progress) if progress.is_done() => {
                let is_settling = cluster.machine().manages_storage() && !cluster.settings.safekeepers.is_settled();
                if !is_settling || done_at.get_or_insert_with(Instant::now).elapsed() > SETTLE_MAX {
                    return Ok(());
                }
                "all branches are in place; waiting for the scheduler to complete the change".into()
            }
            Some(progress) => progress.in_words(),
            None if cluster.installed().is_some() && cluster.map().is_some() => {
                let problem = pageserver::list(&cluster)?.pageservers.into_iter().flat_map(|row| row.problems).next();
                let why = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
                format!("waiting for each pageserver to get {}{why}", cluster.roster_file().display())
            }
            None => format!("waiting for the pageserver to read {}", cluster.roster_file().display()),
        };
        if said_at.elapsed() > SAY_EVERY {
            said_at = Instant::now();
            let obstacle = moves.iter().flat_map(|moves| &moves.branches).find_map(|branch| branch.obstacle.as_ref());
            progress::line(&obstacle.map_or(text.clone(), |obstacle| format!("{text}: {obstacle}")));
        }
    }
}

impl Listing {
    pub fn of(cluster: &Cluster) -> Result<Listing> {
        let (set, branches) = (&cluster.settings.safekeepers, catalogue::branches(cluster)?);
        catalogue::gaps(cluster, &branches).inspect(|note| progress::line(&format!("note: {note}")));
        let moves = moves::ask(cluster).ok().flatten();
        let is_unread = moves.as_ref().is_some_and(|moves| moves.serial != Some(set.serial));
        let progress = moves.filter(|moves| moves.serial == Some(set.serial)).and_then(|moves| Progress::of_change(set, &moves));
        let shown = set.list.iter().filter(|entry| entry.role != Role::Reserved);
        Ok(Listing {
            copies: set.copies,
            safekeepers: shown.map(|entry| Row::of(cluster, entry, &branches)).collect::<Result<_>>()?,
            changing: !set.is_settled() || progress.is_some() || is_unread,
            progress,
        })
    }
}

impl Row {
    fn of(cluster: &Cluster, entry: &Entry, branches: &[Branch]) -> Result<Row> {
        let daemon = Daemon::safekeeper(cluster, entry);
        let is_member = |branch: &&Branch| branch.safekeepers.iter().chain(&branch.next_safekeepers).any(|id| *id == entry.id);
        Ok(Row {
            id: entry.id,
            name: daemon.name().into(),
            state: match (daemon.fault(), daemon.process()?) {
                (Some(fault), _) => fault.word(),
                _ if daemon.is_elsewhere() => {
                    if daemon.answers() {
                        "running"
                    } else {
                        "unreachable"
                    }
                }
                (None, Some(_)) if daemon.answers() => "running",
                (None, Some(_)) => "starting",
                (None, None) if daemon.has_died() => "dead",
                (None, None) => "stopped",
            },
            role: entry.role,
            listen: entry.role.is_in_roster().then(|| daemon.peer.address.to_string()),
            data_dir: std::fs::read_link(&daemon.dir).map_or(daemon.dir, |target| cluster.dir.join(target)),
            branches: branches.iter().filter(|branch| is_written(branch)).filter(is_member).count(),
            replaced_by: cluster.settings.safekeepers.successor(entry).map(|successor| successor.id),
        })
    }
}
