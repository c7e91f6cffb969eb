//! The plan of a run with a bucket: its settings, and which faults occur when.

use super::moves::Move;
use super::world::SPARES;
use crate::plan::SAFEKEEPERS;
use crate::random::Random;
use std::fmt;
use std::time::Duration;

/// The grace period that Ironpage gives a store. Most runs have a few seconds instead, which makes them much cheaper.
const REAL_GRACE_MS: u64 = 360_000;
const HOUR_MS: u64 = 3_600_000;
/// The length of a usual run. Longer ones have as much work, with longer pauses.
const USUAL_MS: u64 = 25_000;
/// A history window that no run outlasts.
pub const LONG_WINDOW_SECONDS: u32 = 86_400;

/// What a run is mainly about. All of them have faults of the store, the machines and the network too.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Scenario {
    /// More faults of the store.
    Store,
    /// The real grace period, and a store that forgets five minutes.
    Minutes,
    /// The pageserver loses its disk.
    Wipe,
    /// The store is down for an hour. Then the pageserver usually loses its disk.
    Hour,
    /// A new cluster is restored from the bucket. The old one goes on, or starts again.
    Restore,
    /// A second pageserver takes the tenant while the first one runs.
    Rivals,
    /// WAL segments get full, and are trimmed while a safekeeper is away.
    Trim,
    /// Safekeepers are added, removed and replaced, also after their disks are lost.
    Members,
    /// Objects that were confirmed long ago get damaged or go missing, and then the pageserver's disk or the whole cluster is lost.
    Rot,
    /// The pageserver starts with an older metadata journal, or without one. Later the operator moves its directory away.
    Journal,
    /// A cluster map moves the tenant between three pageservers.
    Moves,
    /// After the last fault, layer files and confirmed objects get damaged, and the operator orders scrubs.
    Scrub,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// What the store does to requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    Down,
    Slow,
    Fails,
    /// It carries requests out, but the connection breaks before the answer.
    LosesAnswers,
    FlipsReads,
    /// It carries writes and deletions out long after their timeout.
    Late,
    /// The same, but only for deletions.
    DeletesLate,
}

/// Which of its recent changes the store forgets in a power cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Forgets {
    Everything,
    /// It keeps the deletions.
    Writes,
    /// It keeps the deletions and all other objects.
    ManifestsAndInventories,
    Layers,
    Half,
}

/// A kind of object in the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Inventory,
    Manifest,
    Layer,
    Wal,
    Heartbeat,
    Owner,
}

impl Kind {
    pub(super) const OF_TENANTS: &[Kind] = &[Kind::Inventory, Kind::Manifest, Kind::Layer, Kind::Wal];
    pub(super) const OF_CLUSTERS: &[Kind] = &[Kind::Heartbeat, Kind::Owner];
}

/// What happens to some old objects of one kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rot {
    pub kind: Kind,
    pub harm: Harm,
    pub objects: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Harm {
    Flipped,
    Cut,
    Removed,
}

impl Rot {
    pub(super) fn at_random(kinds: &[Kind], random: &mut Random) -> Rot {
        let kind = random.pick(kinds);
        Rot { kind, harm: random.pick(&[Harm::Flipped, Harm::Cut, Harm::Removed]), objects: random.pick(&[1, 2, 20]) }
    }
}

/// What happens to the pageserver's metadata journal. The rest of its directory stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JournalLoss {
    /// The operator's copy replaces it.
    Older,
    /// The same, and its witness is removed.
    OlderWithoutWitness,
    /// The same, and the directories of the branches that the copy lacks are removed too.
    OlderWithoutNewBranches,
    /// It is removed, with its witness and all manifests.
    Removed,
}

/// A daemon's machine in the newest cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    Safekeeper(usize),
    /// A machine for a safekeeper that is added later.
    Spare(usize),
    /// The pageserver that last got a generation.
    Owner,
    /// The other pageserver.
    Rival,
    /// The pageserver that the map names, or that the tenant is about to move to.
    Destination,
}

/// What the operator does to the roster, if that is possible then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Add,
    Remove,
    /// A safekeeper that is leaving stays after all.
    TakeBack,
    Replace,
    /// The safekeeper first loses its disk.
    ReplaceLost,
    /// From three copies to five, or back.
    Copies,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// For the requests of one pageserver, or of all.
    Store {
        trouble: Trouble,
        only: Option<Target>,
        ms: u64,
    },
    StorePowerCut {
        forgets: Forgets,
        down_ms: u64,
    },
    /// Bits flip in so many objects that were written within the grace period.
    Damage {
        objects: u64,
    },
    /// The operator has copies of these objects, and puts them back after the next recovery.
    Rot(Rot),
    Kill {
        target: Target,
        down_ms: u64,
    },
    PowerCut {
        target: Target,
        down_ms: u64,
    },
    /// The machine reaches no other one, but still the store.
    Isolate {
        target: Target,
        ms: u64,
    },
    LoseRegister {
        safekeeper: usize,
    },
    /// The pageserver starts with an empty disk.
    Wipe(Target),
    /// The operator kills the pageserver, and copies its metadata journal.
    CopyJournal,
    /// Waits until the safekeepers have the metadata, and then restarts the pageserver without its present journal.
    LoseJournal(JournalLoss),
    /// A new cluster is restored from the bucket. Unless it takes over, the old one loses power first.
    Restore {
        takes_over: bool,
    },
    OldClusterStarts,
    Roster(Change),
    Move(Move),
    MapLost,
    /// The pageserver cannot reach the map's store.
    MapLate {
        target: Target,
        ms: u64,
    },
    /// Not a fault: holds the next ones back until a branch has a joint membership.
    JointBegins,
    /// Not a fault: checks that commits and reads work, although the store has been down for an hour.
    HourIsOver,
}

/// Since when the pageservers have a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encryption {
    Never,
    Always,
    /// The first process has none, so its successors encrypt its objects.
    AfterRestart,
}

/// Everything a run depends on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub seed: u64,
    pub scenario: Scenario,
    pub grace_ms: u64,
    pub window_seconds: u32,
    /// Whether the store replaces an object although If-None-Match forbids that.
    pub ignores_conditions: bool,
    pub layer_bytes_max: Option<u64>,
    /// Whether WAL begins close to the end of a segment. That is rare, because the upload of a whole one is expensive.
    pub fills_segment: bool,
    /// Whether a compute switches to a new WAL segment once.
    pub switches_segment: bool,
    /// Otherwise the cluster is like one of an earlier release, until its roster first changes.
    pub begins_with_roster: bool,
    /// The time between two passes of the scrubs. With 0 they only run on order, and with `None` they keep their defaults.
    pub scrub_period_ms: Option<u64>,
    pub encryption: Encryption,
    pub duration_ms: u64,
    /// The faults and their times, in order.
    pub faults: Vec<(u64, Fault)>,
}

impl Plan {
    /// The seed chooses the scenario. Expensive ones are rare.
    pub fn new(seed: u64) -> Plan {
        let scenario = match Random(seed ^ 0x5ce).below(100) {
            0..10 => Scenario::Store,
            10..12 => Scenario::Scrub,
            12..14 => Scenario::Minutes,
            14..26 => Scenario::Wipe,
            26..30 => Scenario::Journal,
            30..40 => Scenario::Rot,
            40..41 => Scenario::Hour,
            41..57 => Scenario::Restore,
            57..65 => Scenario::Moves,
            65..80 => Scenario::Rivals,
            80..92 => Scenario::Members,
            _ => Scenario::Trim,
        };
        Plan::of(scenario, seed)
    }

    pub fn of(scenario: Scenario, seed: u64) -> Plan {
        let mut random = Random(seed ^ (scenario as u64 + 1) << 56);
        let (grace_ms, duration_ms) = match scenario {
            Scenario::Minutes => (REAL_GRACE_MS, 3 * REAL_GRACE_MS),
            Scenario::Hour => (REAL_GRACE_MS, HOUR_MS + REAL_GRACE_MS),
            Scenario::Trim => (random.between(2000, 5000), 2 * USUAL_MS),
            // Thousands of these are run.
            Scenario::Rivals => (random.between(1500, 2500), USUAL_MS / 2),
            _ => (random.between(2000, 5000), USUAL_MS),
        };
        let mut plan = Plan {
            seed,
            scenario,
            grace_ms,
            window_seconds: random.pick(&[0, 2, LONG_WINDOW_SECONDS]),
            ignores_conditions: random.chance(500),
            layer_bytes_max: random.chance(400).then(|| random.pick(&[1, 50_000, 200_000])),
            fills_segment: scenario == Scenario::Trim
                || matches!(scenario, Scenario::Restore | Scenario::Members | Scenario::Rot) && random.chance(250),
            switches_segment: scenario == Scenario::Trim && random.chance(250),
            begins_with_roster: scenario == Scenario::Members && random.chance(600),
            scrub_period_ms: None,
            encryption: Encryption::Never,
            duration_ms,
            faults: Vec::new(),
        };
        // Only a store that loses nothing shows whether `uploaded_lsn` is true.
        let loses = scenario != Scenario::Restore || random.chance(400);
        plan.add_background(loses, &mut random);
        plan.add_scenario(loses, &mut random);
        // Deletions come in a few short bursts, which a trouble of some seconds rarely meets. So this one lasts the whole run.
        if random.chance(400) {
            plan.faults.push((0, Fault::Store { trouble: Trouble::DeletesLate, only: None, ms: duration_ms }));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        if scenario == Scenario::Scrub {
            // Each layer needs two copies.
            return Plan { scrub_period_ms: Some(0), layer_bytes_max: None, ..plan };
        }
        plan.scrub_period_ms = random.chance(300).then(|| plan.pause(300, 4000, &mut random).as_millis() as u64);
        plan
    }

    /// The same plan with an encrypted bucket. Only one pageserver runs at a time in the scenarios that begin without a key.
    pub fn encrypted(self) -> Plan {
        use Scenario::*;
        let encryption = match self.scenario {
            // It names the objects that it damages by their plain keys.
            Scrub => Encryption::Never,
            Store | Minutes | Wipe | Trim | Members if self.seed.is_multiple_of(2) => Encryption::AfterRestart,
            _ => Encryption::Always,
        };
        Plan { encryption, ..self }
    }

    pub fn grace(&self) -> Duration {
        Duration::from_millis(self.grace_ms)
    }

    pub(super) fn has_rival(&self) -> bool {
        self.faults.iter().any(|(_, fault)| *fault == Fault::Wipe(Target::Rival))
    }

    pub(super) fn wipes_pageserver(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::Wipe(_)))
    }

    /// A pause of `low` to `high` milliseconds in a usual run, and a longer one in a longer run.
    pub(super) fn pause(&self, low: u64, high: u64, random: &mut Random) -> Duration {
        Duration::from_millis(random.between(low, high) * self.duration_ms.max(USUAL_MS) / USUAL_MS)
    }

    fn add_background(&mut self, loses: bool, random: &mut Random) {
        let count = if matches!(self.scenario, Scenario::Store | Scenario::Minutes) { 12 } else { 5 };
        for _ in 0..random.between(count / 2, count) {
            let (ms, safekeeper) = (self.pause(300, 7000, random).as_millis() as u64, random.below(SAFEKEEPERS as u64) as usize);
            let (target, down_ms) = (random.pick(&[Target::Owner, Target::Safekeeper(safekeeper)]), random.between(1, 2000));
            let fault = match random.below(100) {
                0..12 if loses => power_cut(random),
                12..20 if loses => Fault::Damage { objects: random.between(1, 6) },
                20..28 => Fault::Kill { target, down_ms },
                28..36 => Fault::PowerCut { target, down_ms },
                36..42 => Fault::Isolate { target, ms: 2 * down_ms },
                _ => Fault::Store { trouble: trouble(random), only: None, ms },
            };
            self.faults.push((random.below(self.duration_ms), fault));
        }
        // A second lost register would leave no majority, and the safekeepers of a restore may not all have theirs yet.
        if !matches!(self.scenario, Scenario::Restore | Scenario::Members) && random.chance(200) {
            let safekeeper = random.below(SAFEKEEPERS as u64) as usize;
            self.faults.push((random.below(self.duration_ms), Fault::LoseRegister { safekeeper }));
        }
    }

    fn add_scenario(&mut self, loses: bool, random: &mut Random) {
        let (end, faults) = (self.duration_ms, &mut self.faults);
        match self.scenario {
            Scenario::Store | Scenario::Scrub => {}
            Scenario::Minutes => faults.extend([end / 2, end - 1].map(|at| (at, power_cut(random)))),
            Scenario::Wipe => (0..random.between(1, 3)).for_each(|_| add_wipe(faults, random.between(2000, end), random)),
            Scenario::Rot => {
                let at = random.between(end / 2, end);
                faults.push((at, Fault::Rot(Rot::at_random(Kind::OF_TENANTS, random))));
                add_wipe(faults, at, random);
            }
            Scenario::Journal => {
                use JournalLoss::*;
                let copied_at = random.below(end / 3);
                let at = copied_at + random.between(1, end / 2);
                let loss = random.pick(&[Older, OlderWithoutWitness, OlderWithoutNewBranches, OlderWithoutNewBranches, Removed]);
                faults.extend([(copied_at, Fault::CopyJournal), (at, Fault::LoseJournal(loss))]);
                // Deletions begin a grace period after the first new inventory.
                add_wipe(faults, at + 2 * self.grace_ms + random.between(3000, 8000), random);
            }
            Scenario::Hour => {
                let (at, ms) = (random.between(0, REAL_GRACE_MS / 2), HOUR_MS + REAL_GRACE_MS / 3);
                if random.chance(750) {
                    add_wipe(faults, at + ms - 1, random);
                }
                faults.push((at, Fault::Store { trouble: Trouble::Down, only: None, ms }));
                faults.push((at + HOUR_MS, Fault::HourIsOver));
            }
            Scenario::Restore => {
                let (at, takes_over) = (random.between(end / 4, 2 * end / 3), random.chance(400));
                faults.push((at, Fault::Restore { takes_over }));
                disturb_recovery(faults, at, random);
                faults.push((random.between(at + 1, end), Fault::OldClusterStarts));
                // Restored data that the store forgets has its only copy on the new pageserver's disk.
                if !loses && random.chance(500) {
                    faults.push((random.between(2000, end), Fault::Wipe(Target::Owner)));
                }
            }
            Scenario::Rivals => {
                (0..random.between(1, 3)).for_each(|_| add_rival(faults, random.between(2000, end - 3000), random))
            }
            Scenario::Moves => (0..random.between(3, 8)).for_each(|_| add_move(faults, random.below(end), random)),
            Scenario::Members => {
                let wipes = random.chance(600);
                (0..random.between(3, 6)).for_each(|_| add_change(faults, random.between(2000, end - 2000), wipes, random));
            }
            Scenario::Trim => {
                if random.chance(600) {
                    add_wipe(faults, random.between(end / 4, end), random);
                }
                if random.chance(300) {
                    add_rival(faults, random.between(end / 8, end / 2), random);
                }
                let target = Target::Safekeeper(random.below(SAFEKEEPERS as u64) as usize);
                faults.push((random.below(3000), Fault::PowerCut { target, down_ms: random.between(end / 3, end) }));
            }
        }
    }
}

/// A change of the roster, and often a fault or another change in the middle of the moves.
fn add_change(faults: &mut Vec<(u64, Fault)>, mut at: u64, wipes: bool, random: &mut Random) {
    use Change::*;
    let change = random.pick(&[Add, Remove, Replace, Replace, ReplaceLost, ReplaceLost, ReplaceLost, Copies]);
    faults.push((at, Fault::Roster(change)));
    if random.chance(500) {
        faults.push((at, Fault::JointBegins));
    } else {
        at += random.below(700);
    }
    let (first, spare) = (random.below(SAFEKEEPERS as u64) as usize, random.below(SPARES as u64 / 2) as usize);
    let target = random.pick(&[Target::Owner, Target::Owner, Target::Safekeeper(first), Target::Spare(spare)]);
    let down_ms = random.pick(&[1, 500, 7000]);
    match random.below(12) {
        _ if matches!(change, Remove | Replace) && random.chance(250) => faults.push((at, Fault::Roster(TakeBack))),
        0..2 => faults.push((at, Fault::Kill { target, down_ms })),
        2..4 => faults.push((at, Fault::PowerCut { target, down_ms })),
        4 => faults.push((at, Fault::Isolate { target, ms: down_ms })),
        5..7 => faults.push((at, Fault::Roster(random.pick(&[Replace, Remove, Add])))),
        7..9 if wipes => add_wipe(faults, at, random),
        9..11 if wipes => add_rival(faults, at, random),
        _ => {}
    }
}

/// A move of the tenant, and often a fault or another move in the middle of it.
fn add_move(faults: &mut Vec<(u64, Fault)>, at: u64, random: &mut Random) {
    let kind =
        |random: &mut Random| Fault::Move(random.pick(&[Move::Planned, Move::Planned, Move::TakeOver, Move::TakeOverAndDiscard]));
    if random.chance(400) {
        faults.push((at, Fault::MapLate { target: Target::Owner, ms: random.between(500, 8000) }));
    }
    faults.push((at, kind(random)));
    for _ in 0..random.below(3) {
        let (target, ms) = (random.pick(&[Target::Owner, Target::Destination]), random.pick(&[1, 500, 4000]));
        let fault = match random.below(14) {
            0..4 => Fault::PowerCut { target, down_ms: ms },
            4 => Fault::Kill { target, down_ms: ms },
            5..7 => Fault::Isolate { target, ms },
            7 => Fault::Wipe(target),
            8..10 => Fault::MapLate { target, ms },
            10..12 => Fault::MapLost,
            _ => kind(random),
        };
        faults.push((at + random.below(1200), fault));
    }
}

fn add_wipe(faults: &mut Vec<(u64, Fault)>, at: u64, random: &mut Random) {
    faults.extend(random.chance(400).then(|| (at, power_cut(random))));
    faults.push((at, Fault::Wipe(Target::Owner)));
    disturb_recovery(faults, at, random);
}

/// A recovery takes less than a second, so the other faults would rarely meet it.
fn disturb_recovery(faults: &mut Vec<(u64, Fault)>, at: u64, random: &mut Random) {
    if random.chance(400) {
        faults.push((at, Fault::Store { trouble: trouble(random), only: None, ms: random.between(500, 4000) }));
    }
    if random.chance(300) {
        faults.push((at + random.below(700), Fault::PowerCut { target: Target::Owner, down_ms: 1 }));
    }
}

/// The first pageserver usually does not hear of the second one for a while, and its requests may arrive late.
fn add_rival(faults: &mut Vec<(u64, Fault)>, at: u64, random: &mut Random) {
    if random.chance(600) {
        let trouble = random.pick(&[Trouble::Slow, Trouble::Late]);
        faults
            .push((at - random.below(2000), Fault::Store { trouble, only: Some(Target::Owner), ms: random.between(1000, 6000) }));
    }
    if random.chance(650) {
        faults.push((at, Fault::Isolate { target: Target::Owner, ms: random.between(1000, 20_000) }));
    }
    faults.push((at, Fault::Wipe(Target::Rival)));
    if random.chance(500) {
        let (target, soon) = (random.pick(&[Target::Owner, Target::Rival]), random.pick(&[100, 5000]));
        faults.push((at + random.below(soon), Fault::Kill { target, down_ms: 1 }));
    }
    // The next recovery finds the objects of both.
    if random.chance(250) {
        add_wipe(faults, at + random.between(500, 3000), random);
    }
}

fn power_cut(random: &mut Random) -> Fault {
    use Forgets::*;
    let forgets = random.pick(&[Everything, Writes, ManifestsAndInventories, Layers, Half]);
    Fault::StorePowerCut { forgets, down_ms: random.pick(&[0, 500, 3000]) }
}

fn trouble(random: &mut Random) -> Trouble {
    use Trouble::*;
    random.pick(&[Down, Slow, Fails, LosesAnswers, FlipsReads, Late])
}
