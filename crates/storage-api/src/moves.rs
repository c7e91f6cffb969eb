//! The pageserver's answers to `GET /v1/safekeepers` and `GET /v1/safekeepers/losses`.

use crate::text;
use ironpage_layout::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};

/// How far the branches and registers agree with the roster. They do once both lists are empty.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Moves {
    /// The serial of the roster that this answer is about. `None` if the pageserver has a fixed list of safekeepers.
    pub serial: Option<u64>,
    /// The safekeepers of the roster, and any other that a branch or register still names.
    pub safekeepers: Vec<Load>,
    /// Number of branches that safekeepers keep.
    pub written_branches: usize,
    pub branches: Vec<MovingBranch>,
    pub registers: Vec<MovingGenerationRecord>,
}

/// Of how many branches and registers a safekeeper is a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Load {
    pub id: u64,
    pub branches: usize,
    pub registers: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovingBranch {
    pub tenant: String,
    pub name: String,
    #[serde(with = "text")]
    pub id: TimelineId,
    pub members: Vec<u64>,
    pub wanted: Vec<u64>,
    /// Why the last attempt did not get on. The pageserver keeps trying.
    pub obstacle: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovingGenerationRecord {
    pub tenant: String,
    pub obstacle: Option<String>,
}

/// The branches that have no majority without the safekeepers in the request.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Losses {
    pub branches: Vec<Loss>,
}

/// What remains of a branch if its lost safekeepers are abandoned.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Loss {
    pub tenant: String,
    pub name: String,
    #[serde(with = "text")]
    pub id: TimelineId,
    /// The branch keeps every commit up to here. Later ones may have been only on the lost safekeepers.
    #[serde(with = "text")]
    pub kept_lsn: Lsn,
    /// The time of the last commit that the pageserver has, in microseconds since 1970 UTC.
    pub last_commit_us: Option<i64>,
    /// The branch is known to have committed up to here. If this is beyond `kept_lsn`, the difference is certainly lost.
    #[serde(with = "text")]
    pub known_lsn: Lsn,
    /// The highest term that the survivors or the pageserver have heard of.
    pub term: u64,
    /// The safekeeper whose log goes on. `None` if the branch continues on a new timeline.
    pub survivor: Option<u64>,
    /// Members that are not lost and do not answer. Nothing is abandoned before they do, and they may have more.
    pub silent: Vec<u64>,
}
