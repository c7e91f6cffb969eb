//! Finds running processes that an earlier release has started. They know nothing of memberships, so no branch may get one yet.

use super::directory;
use crate::cluster::Cluster;
use crate::daemons;
use crate::error::{Error, Result};
use crate::follow::follower;
use ironpage_endpoint::state::State;

const RESTART_ALL: &str = "`ironpage down`, and then `ironpage up`";

pub struct Earlier {
    what: String,
    remedy: String,
}

impl Earlier {
    /// The first such safekeeper, writing endpoint or follower.
    pub fn find(cluster: &Cluster) -> Result<Option<Earlier>> {
        let found = |what: String| Ok(Some(Earlier { what, remedy: RESTART_ALL.into() }));
        // Releases without memberships could not run on several machines.
        for daemon in daemons::safekeepers(cluster).into_iter().filter(|daemon| !daemon.is_elsewhere()) {
            // A new safekeeper may run for a moment before it has written the file, but it does not answer until then.
            if daemon.fault().is_none()
                && !directory::has_identity(&daemon.dir)
                && daemon.answers()
                && !directory::has_identity(&daemon.dir)
            {
                return found(daemon.name().into());
            }
        }
        for endpoint in cluster.settings.endpoints.iter().filter(|it| it.at.is_none() && cluster.machine().runs(it)) {
            if State::read(&cluster.machine().paths(endpoint))?.is_some_and(|state| !state.follows_members) {
                let name = &endpoint.name;
                let remedy = format!("`ironpage endpoint stop {name}`, and then `ironpage endpoint start {name}`");
                return Ok(Some(Earlier { what: format!("endpoint '{name}'"), remedy }));
            }
        }
        for follower in follower::all(cluster) {
            if follower.process()?.is_some_and(|process| daemons::has_option(&process, "--safekeepers")) {
                return found(format!("the follower of tenant '{}'", follower.tenant));
            }
        }
        Ok(None)
    }

    pub fn refusal(&self) -> Error {
        let Earlier { what, remedy } = self;
        Error::Refused(format!(
            "{what} was started by an earlier release, and cannot follow a change of safekeepers: run {remedy}"
        ))
    }
}

/// Refuses a change because the pageserver has no roster.
pub fn without_roster() -> Error {
    Error::Refused(format!(
        "the pageserver was started by an earlier release, or beside its processes, and cannot move branches: run {RESTART_ALL}"
    ))
}
