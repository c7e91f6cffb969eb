//! Counts how often the situations come up that the protocol exists for.

macro_rules! situations {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Situation {
            $($(#[$doc])* $name,)*
        }

        const ALL: &[Situation] = &[$(Situation::$name,)*];
    };
}

situations! {
    ElectionLost,
    /// Nobody won a term although two or more candidates asked for votes.
    VotesSplit,
    LogCut,
    CrashInCut,
    /// A piece of WAL that no leader sends was fetched from a peer.
    Pulled,
    /// The leader once had that piece and has deleted it.
    Refilled,
    /// A power loss while WAL was being fetched from peers and some of it had arrived.
    CrashInRecovery,
    /// A node learned of a commit from its peers before any leader told it.
    CommitFound,
    /// No leader had noticed that commit yet.
    CommitFoundFirst,
    /// A piece of WAL from after the start of the term was fetched from a peer.
    Levelled,
    Jump,
    CrashInJump,
    HistoryPassedOn,
    /// A node with WAL that it did not know to be committed got a history that had dropped all its terms.
    HistoryOutrun,
    /// A leader answered a read although its successor was elected already.
    ReadAfterNextElection,
    /// At the end of a run, the nodes agreed on one log by themselves. All later situations need a change of members.
    Settled,
    /// A timeline of an earlier release got its first membership while it had a leader.
    FirstMembershipUnderLeader,
    ChangeCompleted,
    ChangeRolledBack,
    /// A change ended with other members than the operator wanted by then.
    ChangeOvertaken,
    GrownToFive,
    ShrunkToThree,
    DriverCrashWhileCopying,
    DriverCrashWhileJoint,
    DriverCrashBeforeLeaves,
    DriverCrashWhileRecording,
    OrderOfDeposedDriver,
    CrashWhileStoringMembership,
    CrashOfNewcomer,
    DiskLost,
    DiskLostWhileJoint,
    AddressReused,
    /// A node was taken off the roster, and went on running with its copy.
    RemovedNodeRuns,
    CopyCreated,
    CopyCreatedAgain,
    LateCopyRefused,
    CopyDeleted,
    LateLeaveRefused,
    FloorRaisedTerm,
    FloorFencedLeader,
    WonWhileJoint,
    CommitWhileJoint,
    LaunchWithStaleRecord,
    ConnectionRetired,
    /// A change was completed without any leader.
    IdleChange,
    /// In such a change, a member had voted for a candidate that never led.
    IdleChangeAfterVote,
    /// A leader from the time of the faults committed under the last membership.
    LeaderSurvived,
    /// This and the next one need the fault `pause`.
    Frozen,
    LeaseReturned,
}

#[derive(Clone, Copy)]
pub struct Seen([u64; ALL.len()]);

impl Default for Seen {
    fn default() -> Seen {
        Seen([0; ALL.len()])
    }
}

impl Seen {
    pub fn count(&mut self, situation: Situation) {
        self.count_if(situation, true);
    }

    pub fn count_if(&mut self, situation: Situation, is_so: bool) {
        self.0[situation as usize] += u64::from(is_so);
    }

    pub fn add(&mut self, other: &Seen) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }

    pub fn all(&self) -> impl Iterator<Item = (Situation, u64)> {
        ALL.iter().copied().zip(self.0)
    }
}
