//! The permissions of a client.

use crate::error::Denied;
use crate::token::Scope;
use ironpage_layout::{Lsn, TenantId, TimelineId};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rights {
    /// The rights of a daemon, and of every client of a daemon that has no credentials.
    All,
    Token(Box<Scope>),
}

/// How much of a timeline's WAL a client may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// It may read and write all of it.
    Whole,
    /// It may read up to here, because its own branch begins here. A replica may read all of it.
    Until(Lsn),
}

impl Rights {
    /// The scope that confines the client. `None` for daemons and administrators.
    pub fn confined_to(&self) -> Option<&Scope> {
        match self {
            Rights::Token(scope) if **scope != Scope::Admin => Some(scope),
            _ => None,
        }
    }

    /// Succeeds for daemons and administrators, and for other clients if `allows` their scope. `what` names the request.
    pub fn check(&self, what: &str, allows: impl FnOnce(&Scope) -> bool) -> Result<(), Denied> {
        self.confined_to().filter(|scope| !allows(scope)).map_or(Ok(()), |scope| Err(beyond(scope, what)))
    }

    pub fn check_daemon(&self, what: &str) -> Result<(), Denied> {
        match self {
            Rights::All => Ok(()),
            Rights::Token(scope) => Err(beyond(scope, what)),
        }
    }

    pub fn check_metrics(&self) -> Result<(), Denied> {
        self.check("reading metrics", |scope| *scope == Scope::Metrics)
    }

    pub fn reach(&self, tenant: TenantId, timeline: TimelineId) -> Result<Reach, Denied> {
        let Some(scope) = self.confined_to() else { return Ok(Reach::Whole) };
        let reach = match scope {
            Scope::Branch(own) if (own.tenant, own.timeline) == (tenant, timeline) => Some(Reach::Whole),
            Scope::Branch(own) if own.tenant == tenant => {
                own.inherits.filter(|from| from.timeline == timeline).map(|from| Reach::Until(from.lsn))
            }
            Scope::Replica(own) if (own.tenant, own.timeline) == (tenant, timeline) => Some(Reach::Until(Lsn::MAX)),
            _ => None,
        };
        reach.ok_or_else(|| beyond(scope, &format!("access to timeline {timeline}")))
    }
}

fn beyond(scope: &Scope, what: &str) -> Denied {
    Denied::Beyond { scope: scope.to_string(), what: what.into() }
}
