//! The rules one by one. Messages arrive in the order in which they were sent.

use super::as_it_is;
use super::network::{Client, Network, SafekeeperState, roster};
use crate::generation::{Answer, Claiming, GenerationOwnership, Link, Novelty, Question, Refusal, Round, Value, accept, claim};
use ironpage_layout::NodeId;
use ironpage_layout::bucket::{Claim, Claimant, Epoch, Generation, Register, Version};
use ironpage_layout::members::{Membership, Roster};
use ironpage_layout::wire::register::Operation;
use std::cell::{Cell, RefCell, RefMut};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Eight safekeepers, and the roster of all pageservers.
struct Cluster {
    client: Client,
    numbers: Cell<u64>,
}

impl Cluster {
    fn empty(roster: Rc<Roster>) -> Cluster {
        let network =
            Network { safekeepers: (1..=8).map(|id| (NodeId(id), SafekeeperState::default())).collect(), messages: Vec::new() };
        let client = Client { network: Rc::new(RefCell::new(network)), roster: RefCell::new(roster), has_fixed_list: false };
        Cluster { client, numbers: Cell::new(0) }
    }

    /// A tenant with an owner, on safekeepers 1, 2 and 3.
    fn owned() -> (Cluster, GenerationOwnership) {
        let cluster = Cluster::empty(roster(&[1, 2, 3], &[], &[]));
        let ownership = cluster.attach(Novelty::New).unwrap();
        assert_eq!(cluster.run(ownership.repair(&cluster.client)), Ok(true));
        (cluster, ownership)
    }

    fn safekeeper(&self, id: u64) -> RefMut<'_, SafekeeperState> {
        RefMut::map(self.client.network.borrow_mut(), |network| network.safekeepers.get_mut(&NodeId(id)).unwrap())
    }

    fn stop(&self, ids: &[u64]) {
        (1..=8).for_each(|id| self.safekeeper(id).is_down = ids.contains(&id));
    }

    fn set(&self, staying: &[u64], leaving: &[u64], abandoned: &[u64]) {
        self.client.roster.replace(roster(staying, leaving, abandoned));
    }

    /// Runs a step until it is done, or until `stops` is true. All messages that it has sent arrive.
    fn run_until<T>(&self, step: impl Future<Output = T>, stops: impl Fn() -> bool) -> Option<T> {
        let mut step = pin!(step);
        while !stops() {
            let poll = step.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            while !self.client.network.borrow().messages.is_empty() {
                self.client.network.borrow_mut().deliver(0);
            }
            if let Poll::Ready(output) = poll {
                return Some(output);
            }
        }
        None
    }

    fn run<T>(&self, step: impl Future<Output = T>) -> T {
        self.run_until(step, || false).unwrap()
    }

    fn number(&self) -> u64 {
        self.numbers.replace(self.numbers.get() + 1) + 1
    }

    fn value(&self, ownership: &GenerationOwnership) -> Value {
        let version = Version { epoch: Epoch(1), generation: ownership.claim().generation, sequence: self.number() };
        Value { version, metadata: Rc::new(*b"branches") }
    }

    fn claim(&self, novelty: Novelty) -> Result<GenerationOwnership, Refusal> {
        let claiming = Claiming {
            claimant: Claimant(self.number()),
            novelty,
            above: Generation(0),
            at_most: Generation(u32::MAX),
            copied: None,
        };
        self.run(claim(&self.client, claiming))
    }

    fn store(&self, ownership: &GenerationOwnership) -> Result<(), Refusal> {
        self.run(ownership.store(&self.client, self.value(ownership)))
    }

    fn attach(&self, novelty: Novelty) -> Result<GenerationOwnership, Refusal> {
        self.claim(novelty).and_then(|ownership| self.store(&ownership).map(|()| ownership))
    }

    /// `meanwhile` is called before each new value is sent.
    fn follow_while(&self, ownership: &GenerationOwnership, meanwhile: impl Fn()) -> Result<(), Refusal> {
        self.run(ownership.follow(&self.client, async || {
            meanwhile();
            Ok(self.value(ownership))
        }))
    }

    fn follow(&self, ownership: &GenerationOwnership) -> Result<(), Refusal> {
        self.follow_while(ownership, || {})
    }

    fn members(&self, ownership: &GenerationOwnership) -> String {
        let membership = ownership.membership(self.client.roster().as_deref()).unwrap();
        if membership.is_joint() {
            format!("{} to {}", membership.members, membership.next)
        } else {
            membership.members.to_string()
        }
    }
}

fn register(generation: u32, claimant: u64) -> Register {
    Register { claim: Claim { generation: Generation(generation), claimant: Claimant(claimant) }, ..Register::default() }
}

fn round_of(answers: &[Option<Answer>]) -> Round {
    let given = (1..).map(NodeId).zip(answers).filter_map(|(node, answer)| Some((node, (*answer)?)));
    Round { asked: answers.len(), answers: given.collect(), ..Round::default() }
}

fn why(result: Result<impl Sized, Refusal>) -> String {
    match result {
        Err(Refusal::NoQuorum { why } | Refusal::NotMoved { why }) => why,
        other => panic!("{:?}", other.map(drop)),
    }
}

#[test]
fn a_number_belongs_to_the_first_claimant() {
    let accepted =
        [(1, 7), (2, 8), (2, 7), (3, 8)].map(|(number, claimant)| accept(register(2, 7), register(number, claimant)).is_some());
    assert_eq!(accepted, [false, false, true, true]);
    let (round, all) = (round_of(&[7, 8, 8].map(|claimant| Some(Answer::Holds(register(2, claimant))))), Membership::default());
    let verdicts = [7, 8]
        .map(|id| register(2, id).claim)
        .map(|claim| (round.confirms(all, claim, Version::default()), round.defeats(all, claim)));
    assert_eq!(verdicts, [(false, true), (true, false)]);
}

#[test]
fn an_unfinished_claim_does_not_keep_a_register_from_the_winner_of_its_number() {
    let storing = |claimant| Register {
        metadata: Version { epoch: Epoch(1), generation: Generation(1), sequence: 1 },
        ..register(1, claimant)
    };
    assert_eq!((accept(register(1, 7), storing(8)), accept(storing(7), storing(8))), (Some(storing(8)), None));
}

#[test]
fn a_lost_register_takes_no_part_until_all_other_members_agree() {
    let (ours, blank) = (register(2, 7), Some(Answer::Blank { process: 1 }));
    let held = Some(Answer::Holds(ours));
    let round = |fourth, fifth| round_of(&[held, held, held, fourth, fifth]);
    let replaces =
        |fourth, fifth| !round(fourth, fifth).replaceable(Membership::default(), ours.claim, &round(None, blank)).is_empty();
    assert!(replaces(held, blank));
    assert!(!replaces(None, blank) && !replaces(Some(Answer::Holds(register(3, 8))), blank));
    assert!(!replaces(held, Some(Answer::Blank { process: 2 })), "it may have had a register in between");
}

#[test]
fn a_claim_fails_if_its_first_round_counted_a_register_that_is_lost_since() {
    let (cluster, owner) = Cluster::owned();
    let before = cluster.safekeeper(2).clone();
    cluster.stop(&[3]);
    let claiming = Claiming {
        claimant: Claimant(99),
        novelty: Novelty::Old,
        above: Generation(0),
        at_most: Generation(u32::MAX),
        copied: None,
    };
    let mut rival = pin!(claim(&cluster.client, claiming));
    cluster.run_until(&mut rival, || cluster.safekeeper(2).register != before.register);
    *cluster.safekeeper(2) = before;
    assert!(cluster.run(rival).is_err());
    cluster.stop(&[]);
    assert_eq!(cluster.store(&owner), Ok(()));
}

#[test]
fn a_register_moves_and_its_old_members_count_for_nothing() {
    let (cluster, owner) = Cluster::owned();
    cluster.set(&[4, 5, 6], &[1, 2, 3], &[]);
    assert_eq!((cluster.follow(&owner), cluster.members(&owner)), (Ok(()), "4, 5, 6".into()));
    cluster.stop(&[4, 5]);
    assert!(cluster.run(owner.confirm(&cluster.client)).is_err() && cluster.claim(Novelty::Old).is_err());
    cluster.stop(&[1, 2, 3, 4]);
    assert_eq!(
        cluster.run(cluster.claim(Novelty::Old).unwrap().fetch(&cluster.client, as_it_is)).unwrap().1.unwrap(),
        b"branches"
    );
    assert_eq!(cluster.run(owner.confirm(&cluster.client)), Err(Refusal::Superseded));
}

#[test]
fn an_owner_stops_if_its_successor_has_moved_the_register_and_the_old_members_are_gone() {
    let (cluster, owner) = Cluster::owned();
    cluster.set(&[4, 5, 6], &[1, 2, 3], &[]);
    cluster.follow(&cluster.attach(Novelty::Old).unwrap()).unwrap();
    cluster.set(&[4, 5, 6], &[], &[]);
    assert_eq!(cluster.run(owner.repair(&cluster.client)), Err(Refusal::Superseded));
}

#[test]
fn dead_newcomers_hold_up_nothing_but_the_move() {
    let (cluster, owner) = Cluster::owned();
    cluster.set(&[3, 4, 5], &[1, 2], &[]);
    cluster.stop(&[5]);
    assert_eq!((why(cluster.follow(&owner)), cluster.members(&owner)), ("safekeeper 5 is silent".into(), "1, 2, 3".into()));
    cluster.stop(&[]);
    assert!(cluster.follow_while(&owner, || cluster.stop(&[4, 5])).is_err());
    assert_eq!((cluster.store(&owner), cluster.members(&owner)), (Ok(()), "1, 2, 3".into()));
    let successor = cluster.attach(Novelty::Old).unwrap();
    cluster.set(&[3, 6, 7], &[1, 2], &[]);
    assert_eq!((cluster.follow(&successor), cluster.members(&successor)), (Ok(()), "3, 6, 7".into()));
}

#[test]
fn a_successor_needs_both_sets_only_if_a_majority_has_the_joint_membership() {
    for (unreached, inherited) in [(&[2, 3, 4, 5][..], None), (&[], Some("1, 2, 3 to 3, 4, 5"))] {
        let (cluster, owner) = Cluster::owned();
        cluster.set(&[3, 4, 5], &[1, 2], &[]);
        let fresh = async || {
            cluster.stop(unreached);
            Ok::<_, Refusal>(cluster.value(&owner))
        };
        cluster.run_until(owner.follow(&cluster.client, fresh), || cluster.safekeeper(1).register.unwrap().membership.is_joint());
        cluster.stop(&[4, 5]);
        assert_eq!(cluster.attach(Novelty::Old).is_ok(), inherited.is_none());
        cluster.stop(&[]);
        let successor = cluster.attach(Novelty::Old).unwrap();
        assert_eq!(cluster.members(&successor), inherited.unwrap_or("1, 2, 3"));
        assert_eq!((cluster.follow(&successor), cluster.members(&successor)), (Ok(()), "3, 4, 5".into()));
    }
}

#[test]
fn registers_of_an_earlier_release_are_on_the_first_three_safekeepers() {
    let mut cluster = Cluster::empty(roster(&[1, 2, 3], &[], &[]));
    cluster.client.has_fixed_list = true;
    let owner = cluster.attach(Novelty::New).unwrap();
    assert_eq!((cluster.run(owner.repair(&cluster.client)), owner.membership(None)), (Ok(true), None));
    cluster.client.has_fixed_list = false;
    let owner = cluster.attach(Novelty::Old).unwrap();
    assert_eq!((cluster.follow(&owner), cluster.members(&owner)), (Ok(()), "1, 2, 3".into()));
    assert!(!cluster.safekeeper(1).register.unwrap().membership.is_set(), "a longer file would need free space");
    cluster.set(&[1, 3, 4], &[], &[]);
    cluster.stop(&[1]);
    assert!(
        why(cluster.claim(Novelty::Old))
            .contains("safekeeper 2 is a member, and is neither in the safekeeper list nor abandoned")
    );
    cluster.stop(&[]);
    let owner = cluster.attach(Novelty::Old).unwrap();
    assert_eq!((cluster.follow(&owner), cluster.members(&owner)), (Ok(()), "1, 3, 4".into()));
}

#[test]
fn a_new_tenant_begins_on_the_staying_safekeepers() {
    let cluster = Cluster::empty(roster(&[4, 5, 6], &[1], &[]));
    cluster.stop(&[6]);
    assert!(cluster.claim(Novelty::Old).is_err() && cluster.claim(Novelty::Listed).is_err());
    // This pageserver dies before it has stored anything.
    cluster.claim(Novelty::New).unwrap();
    assert_eq!(
        (cluster.members(&cluster.attach(Novelty::Old).unwrap()), cluster.safekeeper(1).register),
        ("4, 5, 6".into(), None)
    );
}

#[test]
fn a_claimant_that_takes_a_tenant_for_new_waits_for_a_slow_survivor() {
    let (cluster, _) = Cluster::owned();
    cluster.set(&[4, 5, 1], &[], &[2, 3]);
    assert_eq!(cluster.members(&cluster.attach(Novelty::New).unwrap()), "1");
}

#[test]
fn blank_newcomers_make_no_majority_for_a_recovery() {
    let (cluster, owner) = Cluster::owned();
    let lists_all = |down: &[u64]| {
        cluster.stop(down);
        cluster.run(cluster.client.ask(Question::of(Operation::List), |_| false)).lists_all_tenants()
    };
    assert_eq!([lists_all(&[1]), lists_all(&[1, 2])], [true, false]);
    cluster.set(&[1, 4, 5], &[], &[2, 3]);
    assert_eq!([lists_all(&[]), lists_all(&[1])], [true, false]);
    assert!(cluster.claim(Novelty::Listed).is_err() && cluster.safekeeper(4).register.is_none());
    cluster.set(&[1, 2, 3, 4, 5], &[], &[]);
    assert_eq!([lists_all(&[1, 2]), lists_all(&[4, 5]), lists_all(&[])], [false, true, true]);
    cluster.follow(&owner).unwrap();
    assert!(lists_all(&[1, 2]));
}

#[test]
fn a_single_survivor_goes_on_only_if_the_others_are_abandoned() {
    for is_restarted in [false, true] {
        let (cluster, mut owner) = Cluster::owned();
        for abandoned in [&[][..], &[1]] {
            cluster.set(&[3, 4, 5], &[], abandoned);
            assert!(cluster.follow(&owner).is_err() && cluster.store(&owner).is_err() && cluster.claim(Novelty::Old).is_err());
        }
        cluster.set(&[3, 4, 5], &[], &[1, 2]);
        cluster.stop(&[5]);
        assert!(why(cluster.follow(&owner)).contains("needs answers from all others") && cluster.claim(Novelty::Old).is_err());
        cluster.stop(&[]);
        if is_restarted {
            let recovery = cluster.claim(Novelty::Old).unwrap();
            assert_eq!(cluster.run(recovery.fetch(&cluster.client, as_it_is)).unwrap().1.unwrap(), b"branches");
            owner = cluster.attach(Novelty::Old).unwrap();
        }
        assert_eq!((cluster.follow(&owner), cluster.members(&owner)), (Ok(()), "3, 4, 5".into()));
        cluster.stop(&[3]);
        assert!(cluster.attach(Novelty::Old).is_ok());
    }
}

#[test]
fn a_register_that_has_a_majority_without_the_abandoned_safekeepers_still_needs_it() {
    let (cluster, owner) = Cluster::owned();
    cluster.set(&[2, 3, 4], &[], &[1, 8]);
    cluster.stop(&[2]);
    assert!(cluster.follow(&owner).is_err() && cluster.store(&owner).is_err() && cluster.claim(Novelty::Old).is_err());
}

#[test]
fn the_staying_safekeepers_begin_again_if_all_registers_are_abandoned() {
    for is_restarted in [false, true] {
        let (cluster, owner) = Cluster::owned();
        cluster.safekeeper(3).lose_register();
        cluster.set(&[3, 4, 5], &[], &[1, 2]);
        let owner = if is_restarted { cluster.attach(Novelty::Old).unwrap() } else { owner };
        assert_eq!((cluster.follow(&owner), cluster.members(&owner)), (Ok(()), "3, 4, 5".into()));
    }
}

#[test]
fn a_claimant_whose_numbers_are_used_up_deposes_nobody() {
    let (cluster, owner) = Cluster::owned();
    let (above, at_most) = (Generation(0), owner.claim().generation);
    let claiming = Claiming { claimant: Claimant(99), novelty: Novelty::Old, above, at_most, copied: None };
    assert_eq!(cluster.run(claim(&cluster.client, claiming)).err(), Some(Refusal::Exceeded));
    assert_eq!(cluster.run(owner.confirm(&cluster.client)), Ok(()));
}
