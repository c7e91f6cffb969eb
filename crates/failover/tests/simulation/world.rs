//! Real nodes on simulated machines: clocks that drift, disks that take time, and a network that delays, reorders and drops.

use ironpage_failover::{BEAT_EVERY, Ballot, Beat, Group, MachineId, Node, Reply, Term, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// True time passes in steps of so many milliseconds.
pub const STEP: u64 = 50;

pub struct Random(pub u64);

impl Random {
    /// SplitMix64.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = [(30, 0xBF58_476D_1CE4_E5B9), (27, 0x94D0_49BB_1331_11EB), (31, 1)];
        mixed.into_iter().fold(self.0, |it, (shift, factor): (u32, u64)| (it ^ it >> shift).wrapping_mul(factor)) % bound
    }
}

/// A mistake of the code around the node, which the checks must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Planted {
    LeaseFromReceipt,
    ForgottenVote,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Death(usize),
    Freeze(usize),
    /// Packets to the machine are dropped, those from it, or both.
    Deaf(usize),
    Mute(usize),
    Cut(usize),
    /// It can call others, but nobody can call it.
    Firewall(usize),
    Link(usize, usize),
    OneWayLink(usize, usize),
}

enum Packet {
    Beat(Beat),
    Reply(Reply),
}

struct Letter {
    from: usize,
    to: usize,
    /// The caller's boot and clock when it made the beat.
    sent: (u64, Time),
    packet: Packet,
}

pub struct Machine {
    pub node: Node,
    pub is_able: bool,
    boots: u64,
    /// Microseconds of its clock in a true millisecond.
    rate: u64,
    pub disk: Ballot,
    saving: Option<(u64, Ballot)>,
    beat_at: Time,
    /// The tenure in which its agent has begun to schedule. The agent restarts when that ends.
    office: Option<Term>,
}

pub struct World {
    pub random: Random,
    pub now: u64,
    pub group: Group,
    pub machines: Vec<Machine>,
    pub faults: Vec<Fault>,
    pub planted: Option<Planted>,
    /// One packet in twenty takes up to this long.
    pub delay_max: u64,
    letters: BTreeMap<u64, Vec<Letter>>,
    /// The tenures in the order of their leases.
    pub tenures: Vec<(usize, Term)>,
    pub violations: BTreeSet<&'static str>,
}

pub fn id(index: usize) -> MachineId {
    MachineId(2 * index as u64)
}

impl World {
    pub fn new(mut random: Random, count: usize, voters: usize) -> World {
        let ids = |count| Vec::from_iter((0..count).map(id));
        let group = Group { machines: ids(count), voters: ids(voters), candidates: ids(voters), is_paused: false };
        let machine = |index| Machine {
            node: Node::new(id(index), group.clone(), Ballot::default(), Time::ZERO),
            is_able: true,
            boots: 0,
            rate: 950 + 50 * random.below(3),
            disk: Ballot::default(),
            saving: None,
            beat_at: Duration::from_millis(random.below(250)),
            office: None,
        };
        let (machines, (faults, letters, tenures, violations)) = ((0..count).map(machine).collect(), Default::default());
        World { random, now: 0, group, machines, faults, planted: None, delay_max: 200, letters, tenures, violations }
    }

    pub fn clock(&self, index: usize) -> Time {
        Duration::from_micros(self.now * self.machines[index].rate)
    }

    pub fn runs(&self, index: usize) -> bool {
        !self.faults.iter().any(|fault| matches!(fault, Fault::Death(it) | Fault::Freeze(it) if *it == index))
    }

    fn passes(&self, from: usize, to: usize) -> bool {
        !self.faults.iter().any(|fault| match *fault {
            Fault::Death(it) | Fault::Deaf(it) => it == to,
            Fault::Mute(it) => it == from,
            Fault::Cut(it) => it == from || it == to,
            Fault::Link(one, other) => [(one, other), (other, one)].contains(&(from, to)),
            Fault::OneWayLink(one, other) => (one, other) == (from, to),
            Fault::Freeze(_) | Fault::Firewall(_) => false,
        })
    }

    pub fn can_call(&self, from: usize, to: usize) -> bool {
        let is_open = || self.passes(from, to) && self.passes(to, from) && !self.faults.contains(&Fault::Firewall(to));
        self.runs(from) && self.runs(to) && (from == to || is_open())
    }

    pub fn heal(&mut self, fault: Fault) {
        self.faults.retain(|other| *other != fault);
        if let Fault::Death(index) = fault {
            self.restart(index);
        }
    }

    fn restart(&mut self, index: usize) {
        let (now, machine) = (self.clock(index), &mut self.machines[index]);
        let saved = if self.planted == Some(Planted::ForgottenVote) { Ballot::default() } else { machine.disk };
        machine.node = Node::new(id(index), self.group.clone(), saved, now);
        (machine.boots, machine.saving, machine.office) = (machine.boots + 1, None, None);
    }

    /// A frozen holder counts too, because it may go on at any moment.
    fn holders(&self) -> impl Iterator<Item = usize> {
        let holds = |it: &usize| !self.faults.contains(&Fault::Death(*it)) && self.machines[*it].node.has_lease(self.clock(*it));
        (0..self.group.voters.len()).filter(holds)
    }

    pub fn scheduler(&self) -> Option<usize> {
        self.holders().find(|index| self.runs(*index))
    }

    /// The machines whose work the scheduler takes away.
    pub fn failed(&self) -> Vec<usize> {
        let verdicts = self.scheduler().into_iter().flat_map(|index| self.machines[index].node.verdicts());
        verdicts.filter(|(_, verdict)| verdict.is_enforced).map(|(id, _)| id.0 as usize / 2).collect()
    }

    pub fn run(&mut self, milliseconds: u64) {
        (0..milliseconds / STEP).for_each(|_| self.step());
    }

    pub fn step(&mut self) {
        self.now += STEP;
        for index in 0..self.machines.len() {
            if self.runs(index) {
                self.work(index);
            }
        }
        while let Some(letters) = self.letters.remove(&self.now) {
            letters.into_iter().for_each(|letter| self.deliver(letter));
        }
        let holders = Vec::from_iter(self.holders());
        self.violations.extend((holders.len() > 1).then_some("two schedulers"));
        let has_failed = |index: &usize| self.machines[*index].node.verdicts().contains_key(&id(*index));
        self.violations.extend(holders.iter().any(has_failed).then_some("a scheduler takes itself for dead"));
        let tenure = holders.first().map(|index| (*index, self.machines[*index].node.tenure().unwrap()));
        if let Some(tenure) = tenure.filter(|tenure| self.tenures.last() != Some(tenure)) {
            let is_old = self.tenures.last().is_some_and(|last| last.1 >= tenure.1);
            self.violations.extend(is_old.then_some("an old tenure goes on"));
            self.tenures.push(tenure);
        }
    }

    fn work(&mut self, index: usize) {
        let (now, machine) = (self.clock(index), &mut self.machines[index]);
        machine.node.is_able = machine.is_able;
        machine.node.tick(now);
        if let Some((_, ballot)) = machine.saving.take_if(|(at, _)| *at <= self.now) {
            machine.disk = ballot;
            machine.node.note_saved(ballot);
        }
        if machine.saving.is_none() {
            machine.saving = machine.node.unsaved().map(|ballot| (self.now + self.random.below(self.delay_max / 2), ballot));
        }
        if machine.office.is_some() && machine.office != machine.node.tenure() {
            return self.restart(index);
        }
        machine.office = machine.office.or(machine.node.tenure().filter(|_| machine.node.has_lease(now)));
        if now >= machine.beat_at {
            machine.beat_at = now + BEAT_EVERY;
            let (beat, sent) = (machine.node.beat(now), (machine.boots, now));
            for peer in Vec::from_iter(self.group.peers_of(id(index))) {
                self.post(Letter { from: index, to: peer.0 as usize / 2, sent, packet: Packet::Beat(beat.clone()) });
            }
        }
    }

    fn post(&mut self, letter: Letter) {
        let is_blocked = matches!(letter.packet, Packet::Beat(_)) && self.faults.contains(&Fault::Firewall(letter.to));
        if self.passes(letter.from, letter.to) && !is_blocked && self.random.below(200) > 0 {
            let delay = if self.random.below(20) == 0 { self.random.below(self.delay_max) } else { 0 };
            self.letters.entry(self.now + delay.next_multiple_of(STEP)).or_default().push(letter);
        }
    }

    fn deliver(&mut self, letter: Letter) {
        if self.faults.contains(&Fault::Freeze(letter.to)) {
            return self.letters.entry(self.now + 10 * STEP).or_default().push(letter);
        }
        let Letter { from, to, sent, packet } = letter;
        let (now, runs, machine) = (self.clock(to), self.runs(to), &mut self.machines[to]);
        match packet {
            Packet::Beat(beat) if runs => {
                let packet = Packet::Reply(machine.node.answer(id(from), beat, now));
                self.post(Letter { from: to, to: from, sent, packet });
            }
            Packet::Reply(reply) if runs && sent.0 == machine.boots => {
                let sent_at = if self.planted == Some(Planted::LeaseFromReceipt) { now } else { sent.1 };
                machine.node.note_reply(id(from), reply, sent_at, now);
            }
            _ => {}
        }
    }

    /// Only links of voters are watched, so one end of a broken link is a voter.
    pub fn random_fault(&mut self) -> Fault {
        let (count, random) = (self.machines.len() as u64, &mut self.random);
        let (any, voter) = (random.below(count) as usize, random.below(self.group.voters.len() as u64));
        let [voter, other] = [voter, (voter + 1 + random.below(count - 1)) % count].map(|it| it as usize);
        let of_one = [Fault::Death, Fault::Freeze, Fault::Deaf, Fault::Mute, Fault::Cut, Fault::Firewall].map(|kind| kind(any));
        let of_two = [Fault::Link(voter, other), Fault::OneWayLink(voter, other), Fault::OneWayLink(other, voter)];
        [&of_one[..], &of_two].concat()[random.below(9) as usize]
    }
}
