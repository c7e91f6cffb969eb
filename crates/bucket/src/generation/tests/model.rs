//! Rival pageservers with stale rosters claim, store and move a register, while messages are late or lost, and so are registers
//! and safekeepers. The metadata is a log to which each store appends one entry.
//!
//! - A generation has one owner.
//! - No confirmation succeeds that began after a later generation was confirmed.
//! - Every new owner has all entries that were secured, and all secured logs continue each other.
//! - Once the faults end, one pageserver gets the register to the staying safekeepers. After a single loss it abandons nobody.

use super::network::{Client, Network, SafekeeperState, roster};
use super::{SKIPS_JOINT_STEP, as_it_is};
use crate::generation::{Claiming, GenerationOwnership, Novelty, Refusal, Value, claim};
use ironpage_layout::NodeId;
use ironpage_layout::bucket::{Claim, Claimant, Epoch, Generation, Register, Version};
use ironpage_layout::members::Roster;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

const PHASES: usize = 3;
const STORM_STEPS: u64 = 2500;
const CALM_STEPS: u64 = 3000;
const PAGESERVERS_MAX: usize = 3;

#[derive(Default)]
struct World {
    network: Rc<RefCell<Network>>,
    random: Cell<u64>,
    step: Cell<u64>,
    history: RefCell<History>,
    /// Number of registers that were lost so far.
    lost_registers: Cell<u64>,
    broken: RefCell<Option<String>>,
    tally: RefCell<BTreeMap<&'static str, u64>>,
}

#[derive(Default)]
struct History {
    owners: BTreeMap<Generation, Claimant>,
    secured: Vec<u8>,
}

/// The state that a pageserver keeps across a restart.
#[derive(Clone)]
struct Disk {
    copied: Version,
    log: Vec<u8>,
}

struct Pageserver {
    world: Rc<World>,
    client: Client,
    disk: RefCell<Option<Disk>>,
    /// During a claim: the number of registers that were lost before it.
    claiming_since: Cell<Option<u64>>,
    /// The roster with which all registers were last seen to agree.
    settled: RefCell<Option<Rc<Roster>>>,
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

impl World {
    fn below(&self, bound: u64) -> u64 {
        self.random.update(|state| state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mix = |word: u64, shift: u32, factor: u64| (word ^ word >> shift).wrapping_mul(factor);
        mix(mix(mix(self.random.get(), 30, 0xbf58_476d_1ce4_e5b9), 27, 0x94d0_49bb_1331_11eb), 31, 1) % bound
    }

    fn pick<T: Clone>(&self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize].clone()
    }

    async fn pause(&self, steps_max: u64) {
        let until = self.step.get() + 1 + self.below(steps_max);
        poll_fn(|_| if self.step.get() >= until { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    fn note(&self, event: &'static str) {
        *self.tally.borrow_mut().entry(event).or_default() += 1;
    }

    fn require(&self, holds: bool, otherwise: &str) {
        if !holds {
            self.broken.borrow_mut().get_or_insert(format!("step {}: {otherwise}", self.step.get()));
        }
    }

    /// Runs a step that confirms `claim` if it succeeds.
    async fn confirming<T>(&self, claim: Claim, step: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
        let highest = self.history.borrow().owners.keys().next_back().copied();
        let output = step.await?;
        self.require(highest <= Some(claim.generation), "a confirmation succeeded after that of a later generation");
        Ok(output)
    }
}

impl Pageserver {
    /// Starts again whenever an operator would tell it to.
    async fn run(self: Rc<Self>) {
        loop {
            let Err(refusal) = self.own().await;
            match refusal {
                Refusal::Outdated => {
                    self.world.note("outdated disks");
                    self.disk.take();
                }
                Refusal::Superseded => self.world.note("superseded owners"),
                Refusal::Contested => self.world.note("contested owners"),
                Refusal::NoQuorum { .. } | Refusal::NotMoved { .. } => {}
                Refusal::Exceeded => panic!("these claims have no upper limit"),
            }
            self.world.pause(if matches!(refusal, Refusal::NoQuorum { .. }) { 60 } else { 400 }).await;
        }
    }

    async fn own(&self) -> Result<std::convert::Infallible, Refusal> {
        let (world, secured) = (&self.world, self.world.history.borrow().secured.clone());
        let copied = self.disk.borrow().as_ref().map(|disk| disk.copied);
        let novelty = if secured.is_empty() { Novelty::New } else { Novelty::Old };
        let (claimant, above) = (Claimant(world.below(u64::MAX)), copied.unwrap_or_default().generation);
        self.claiming_since.set(Some(world.lost_registers.get()));
        let ownership = claim(&self.client, Claiming { claimant, novelty, above, at_most: Generation(u32::MAX), copied }).await;
        self.claiming_since.set(None);
        let ownership = ownership?;
        let rival = world.history.borrow_mut().owners.insert(ownership.claim().generation, claimant);
        world.require(rival.is_none(), "a generation has two owners");
        let disk = self.disk.borrow().clone();
        let log = match disk {
            Some(disk) => disk.log,
            None => world.confirming(ownership.claim(), ownership.fetch(&self.client, as_it_is)).await?.1.unwrap_or_default(),
        };
        world.require(log.starts_with(&secured), "a new owner lacks metadata that was secured");
        self.disk.replace(Some(Disk {
            copied: Version { epoch: Epoch(1), generation: ownership.claim().generation, sequence: 0 },
            log,
        }));
        self.secure(&ownership).await?;
        if ownership.membership(None).is_some_and(|membership| membership.is_joint()) {
            world.note("inherited moves");
        }
        let mut tasks: [Pin<Box<dyn Future<Output = Refusal>>>; 3] = [
            Box::pin(self.repeat(async || self.secure(&ownership).await)),
            Box::pin(self.repeat(async || world.confirming(ownership.claim(), ownership.confirm(&self.client)).await)),
            Box::pin(self.repeat(async || self.tend(&ownership).await)),
        ];
        let first = |context: &mut Context| {
            tasks.iter_mut().map(|task| task.as_mut().poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
        };
        Err(poll_fn(first).await)
    }

    async fn repeat(&self, step: impl AsyncFn() -> Result<(), Refusal>) -> Refusal {
        loop {
            if let Err(refusal @ (Refusal::Superseded | Refusal::Contested)) = step().await {
                return refusal;
            }
            self.world.pause(150).await;
        }
    }

    fn next_value(&self) -> Value {
        let mut disk = self.disk.borrow_mut();
        let disk = disk.as_mut().unwrap();
        disk.copied.sequence += 1;
        Value { version: disk.copied, metadata: disk.log.clone().into() }
    }

    async fn secure(&self, ownership: &GenerationOwnership) -> Result<(), Refusal> {
        self.disk.borrow_mut().as_mut().unwrap().log.extend((self.world.below(1 << 32) as u32).to_le_bytes());
        let value = self.next_value();
        let log = value.metadata.clone();
        self.world.confirming(ownership.claim(), ownership.store(&self.client, value)).await?;
        let secured = &mut self.world.history.borrow_mut().secured;
        self.world.require(log.starts_with(secured) || secured.starts_with(&log), "two secured copies of the metadata diverge");
        if log.len() > secured.len() {
            *secured = log.to_vec();
        }
        Ok(())
    }

    async fn tend(&self, ownership: &GenerationOwnership) -> Result<(), Refusal> {
        let roster = self.client.roster.borrow().clone();
        let fresh = async || {
            self.world.pause(5).await;
            Ok(self.next_value())
        };
        let before = ownership.membership(Some(&roster)).unwrap();
        let followed = ownership.follow(&self.client, fresh).await;
        let after = ownership.membership(Some(&roster)).unwrap();
        if after != before && !after.is_joint() {
            self.world.note(if after.members == before.members { "moves rolled back" } else { "moves" });
        }
        if let Err(Refusal::Superseded) = followed {
            return followed;
        }
        if ownership.repair(&self.client).await? && !after.is_joint() && after.members == roster.staying() {
            self.settled.replace(Some(roster));
        }
        followed
    }
}

/// The operator, and everything that goes wrong.
struct Run {
    world: Rc<World>,
    running: Vec<(Rc<Pageserver>, Task)>,
    disks: Vec<Disk>,
    /// The last one is true.
    rosters: Vec<Rc<Roster>>,
    lost: Vec<u64>,
    next_id: u64,
}

impl Run {
    fn new(seed: u64) -> Run {
        let world = Rc::new(World { random: Cell::new(seed << 32), ..World::default() });
        // Every other cluster is of the release that had registers without members.
        let safekeeper =
            SafekeeperState { register: seed.is_multiple_of(2).then(Register::default), ..SafekeeperState::default() };
        world.network.borrow_mut().safekeepers = (1..=3).map(|id| (NodeId(id), safekeeper.clone())).collect();
        Run {
            world,
            running: Vec::new(),
            disks: Vec::new(),
            rosters: vec![roster(&[1, 2, 3], &[], &[])],
            lost: Vec::new(),
            next_id: 4,
        }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.world.network.borrow().safekeepers.keys().copied().collect()
    }

    fn present(&self) -> Rc<Roster> {
        self.rosters.last().unwrap().clone()
    }

    /// Chooses three to five staying safekeepers among the old ones and up to two new ones.
    fn change_roster(&mut self, abandoned: &[u64]) {
        let (count, new) = (self.world.pick(&[3, 3, 3, 4, 5]), self.world.below(3) as usize);
        for _ in self.nodes().len()..(self.nodes().len() + new).clamp(count, 7) {
            self.world.network.borrow_mut().safekeepers.insert(NodeId(self.next_id), SafekeeperState::default());
            self.next_id += 1;
        }
        let mut ids: Vec<u64> = self.nodes().iter().map(|node| node.0).collect();
        ids.sort_by_cached_key(|_| self.world.below(1000));
        self.rosters.push(roster(&ids[..count], &ids[count..], abandoned));
    }

    fn start(&mut self, roster: Rc<Roster>) {
        let disk = if self.world.below(2) == 0 { self.disks.pop() } else { None };
        let pageserver = Rc::new(Pageserver {
            world: self.world.clone(),
            client: Client { network: self.world.network.clone(), roster: RefCell::new(roster), has_fixed_list: false },
            disk: RefCell::new(disk),
            claiming_since: Cell::new(None),
            settled: RefCell::default(),
        });
        self.running.push((pageserver.clone(), Box::pin(pageserver.run())));
    }

    fn kill_one(&mut self) {
        let (pageserver, _) = self.running.swap_remove(self.world.below(self.running.len() as u64) as usize);
        self.disks.extend(pageserver.disk.take());
    }

    fn step(&mut self) {
        self.world.step.update(|step| step + 1);
        for (_, task) in &mut self.running {
            let _ = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Loses at most `losses` registers and safekeepers.
    fn storm(&mut self, mut losses: usize) {
        let (world, mut slow) = (self.world.clone(), Vec::new());
        let (rivals, lossiness) = (1 + world.below(PAGESERVERS_MAX as u64) as usize, world.pick(&[8, 30, 200]));
        for _ in 0..STORM_STEPS {
            // Two pageservers that create a tenant's first registers at the same time need the same roster.
            let is_founded = !world.history.borrow().secured.is_empty();
            let node = world.pick(&self.nodes());
            match world.below(1000) {
                0..20 if self.running.len() < rivals => self.start(world.pick(&[world.pick(&self.rosters), self.present()])),
                20..24 if !self.running.is_empty() => self.kill_one(),
                24..29 if is_founded => self.change_roster(&[]),
                29..39 if !self.running.is_empty() => {
                    self.running[world.below(self.running.len() as u64) as usize].0.client.roster.replace(self.present());
                }
                39..49 => slow = self.nodes().into_iter().filter(|_| world.below(4) == 0).collect(),
                49..59 => world.network.borrow_mut().safekeepers.get_mut(&node).unwrap().is_down = world.below(5) == 0,
                // The two rounds of a claim make up for one register that is lost while they last.
                59..62
                    if losses > 0
                        && self
                            .running
                            .iter()
                            .all(|(one, _)| one.claiming_since.get().is_none_or(|since| since == world.lost_registers.get())) =>
                {
                    world.network.borrow_mut().safekeepers.get_mut(&node).unwrap().lose_register();
                    world.lost_registers.update(|count| count + 1);
                    losses -= 1;
                }
                62 if losses > 0 => {
                    world.network.borrow_mut().safekeepers.remove(&node);
                    self.lost.push(node.0);
                    self.change_roster(&[]);
                    losses -= 1;
                }
                _ => {}
            }
            for _ in 0..3 {
                let network = &mut *world.network.borrow_mut();
                let Some(at) = (!network.messages.is_empty()).then(|| world.below(network.messages.len() as u64) as usize) else {
                    break;
                };
                match world.below(lossiness * 2) {
                    _ if slow.contains(&network.messages[at].node) && world.below(20) > 0 => {}
                    0 => network.lose(at),
                    1 => network.time_out(at),
                    _ => network.deliver(at),
                }
            }
            self.step();
        }
    }

    /// Leaves one pageserver, which has the true roster. Returns whether it gets all registers to agree with that.
    fn calm(&mut self) -> bool {
        self.world.network.borrow_mut().safekeepers.values_mut().for_each(|safekeeper| safekeeper.is_down = false);
        while self.running.len() > 1 {
            self.kill_one();
        }
        if self.running.is_empty() {
            self.start(self.present());
        }
        let pageserver = self.running[0].0.clone();
        // A new copy of the roster tells the rounds that begin now from those of the storm.
        self.rosters.push(Rc::new(Roster::clone(&self.present())));
        pageserver.client.roster.replace(self.present());
        (0..CALM_STEPS).any(|_| {
            while !self.world.network.borrow().messages.is_empty() {
                self.world.network.borrow_mut().deliver(0);
            }
            self.step();
            pageserver.settled.borrow().as_ref().is_some_and(|settled| Rc::ptr_eq(settled, &self.present()))
        })
    }

    /// The operator gives up the lost safekeepers and those without a register, and with them whatever only they knew.
    fn abandon(&mut self) {
        let blank = |_: &NodeId, safekeeper: &mut SafekeeperState| safekeeper.register.is_none();
        self.lost.extend(self.world.network.borrow_mut().safekeepers.extract_if(.., blank).map(|(node, _)| node.0));
        let abandoned = self.lost[self.lost.len().saturating_sub(16)..].to_vec();
        self.rosters.clear();
        self.change_roster(&abandoned);
        self.disks.clear();
        self.world.history.take();
        self.world.note("abandoned majorities");
    }

    fn describe(&self) -> String {
        let line = |(node, safekeeper): (&NodeId, &SafekeeperState)| format!("{node}: {:?}\n", safekeeper.register);
        format!("{}{}", self.present(), self.world.network.borrow().safekeepers.iter().map(line).collect::<String>())
    }

    fn run(&mut self) -> Result<(), String> {
        for phase in 0..=PHASES {
            let losses = if phase == 0 { 0 } else { self.world.pick(&[0, 1, 1, 3]) };
            self.storm(losses);
            if !self.calm() {
                self.world.require(losses > 1, "the register does not settle, although at most one copy was lost");
                self.abandon();
                let has_settled = self.calm();
                self.world.require(has_settled, "the register does not settle, although all lost safekeepers are abandoned");
                let present = self.present();
                self.rosters = vec![Rc::new(Roster { abandoned: Default::default(), ..Roster::clone(&present) })];
            }
            self.world.broken.take().map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..if std::env::var_os("IRONPAGE_SOAK").is_some() { 100_000 } else { 1000 }
}

#[test]
fn a_tenant_has_one_owner_and_keeps_its_metadata_while_its_register_moves() {
    let mut tally: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds() {
        let mut run = Run::new(seed);
        run.run().unwrap_or_else(|why| panic!("seed {seed}, {why}\n{}", run.describe()));
        run.world.note(if run.world.lost_registers.get() > 0 { "runs with lost registers" } else { "runs without" });
        run.world.tally.take().into_iter().for_each(|(event, count)| *tally.entry(event).or_default() += count);
    }
    println!("{tally:#?}");
    assert!(tally.len() == 9 && tally.values().all(|count| *count >= 10), "an event is missing or rare: {tally:?}");
}

#[test]
fn the_model_finds_two_owners_if_the_joint_step_is_skipped() {
    SKIPS_JOINT_STEP.set(true);
    let mut failures = seeds().filter_map(|seed| Run::new(seed).run().err());
    assert!(failures.any(|why| !why.contains("does not settle")));
}
