//! A model of the work that follows a verdict. Its durations are assumptions; the tests with real processes measure them.

use crate::world::World;

/// In milliseconds: the attach of a tenant, the start of Postgres, and that of the control plane on its database.
const ATTACH: u64 = 1500;
const START: u64 = 500;
const CONTROL: u64 = 1000;
const READ_LEASE: u64 = 3300;

struct Database {
    endpoint: usize,
    pageserver: usize,
    /// When its primary has last reached a majority of the safekeepers, which are on the voters.
    leased_at: u64,
    ready_at: u64,
}

pub struct Service {
    databases: Vec<Database>,
    tenures: usize,
    logins_at: u64,
    pub moves: usize,
}

impl Service {
    /// Each machine runs an endpoint for a tenant of each voter.
    pub fn new(world: &World) -> Service {
        let on = |endpoint| {
            (0..world.group.voters.len()).map(move |pageserver| Database { endpoint, pageserver, leased_at: 0, ready_at: 0 })
        };
        Service { databases: (0..world.machines.len()).flat_map(on).collect(), tenures: 1, logins_at: 0, moves: 0 }
    }

    /// Returns whether a new client could commit in every database.
    pub fn step(&mut self, world: &mut World) -> bool {
        let (now, voters, count) = (world.now, world.group.voters.len(), world.machines.len());
        let has_quorum =
            Vec::from_iter((0..count).map(|from| (0..voters).filter(|to| world.can_call(from, *to)).count() > voters / 2));
        self.databases.iter_mut().filter(|it| has_quorum[it.endpoint]).for_each(|it| it.leased_at = now);
        let (Some(scheduler), failed) = (world.scheduler(), world.failed()) else { return false };
        if std::mem::replace(&mut self.tenures, world.tenures.len()) < world.tenures.len() {
            self.logins_at = now + ATTACH + START + CONTROL;
        }
        for it in &mut self.databases {
            while failed.contains(&it.pageserver) {
                (it.pageserver, it.ready_at, self.moves) =
                    (world.random.below(voters as u64) as usize, now + ATTACH, self.moves + 1);
            }
            let ready_at = it.ready_at.max(it.leased_at + READ_LEASE).max(self.logins_at).max(now) + START;
            while failed.contains(&it.endpoint) {
                (it.endpoint, it.ready_at, self.moves) = (world.random.below(count as u64) as usize, ready_at, self.moves + 1);
            }
        }
        let works = |it: &Database| {
            let calls =
                [(scheduler, it.endpoint), (it.endpoint, scheduler), (scheduler, it.pageserver), (it.endpoint, it.pageserver)];
            now >= it.ready_at && has_quorum[it.endpoint] && calls.into_iter().all(|(from, to)| world.can_call(from, to))
        };
        now >= self.logins_at && self.databases.iter().all(works)
    }
}
