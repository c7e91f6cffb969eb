//! Writes a history from its seed: two tenants, their branches with all WAL, and the order in which things happen.

use super::model::Place;
use super::wal::Wal;
use super::{Event, Scenario, page};
use crate::random::Random;
use crate::tally::Tally;
use ironpage_layout::layer::{SLOT_STRIPE_BLOCKS as STRIPE, slot_of};
use ironpage_layout::postgres::checksum::Checksums;
use ironpage_layout::rel::DEFAULT_TABLESPACE;
use ironpage_layout::{Fork, Lsn, Oid, RelTag};

pub const TENANTS: usize = 2;
/// The databases that each tenant imports. Only the template is copied.
pub const DATABASE: Oid = 5;
pub const TEMPLATE: Oid = 6;
const COPIES: [Oid; 2] = [100, 101];
/// Relations of each tenant, without those of copied databases.
const RELATIONS: [u32; TENANTS] = [64, 12];
/// Blocks of a short relation, and those on each side of a stripe's end that are written in a long one.
const NEAR_BLOCKS: u32 = 6;
/// Each chapter has some commits, and then one event.
const CHAPTERS: usize = 24;
/// A burst writes this many blocks of a relation, which is more than the queue to a core takes.
pub const BURST_BLOCKS: u32 = 192;

/// Branches are numbered as in [`History::branches`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The safekeeper may send the branch's WAL up to this LSN.
    Commit(usize, Lsn),
    /// The branch gets a new primary.
    Term(usize),
    /// The tenant gets a history window of so many seconds.
    Window(usize, u32),
    Create(usize),
    Delete(usize),
    Inspect(usize, Backup),
    /// Many connections begin to read the relations of the bursts.
    Flood,
}

/// What a base backup has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backup {
    ForStart,
    AllPages,
}

pub struct Branch {
    pub tenant: usize,
    pub parent: Option<usize>,
    /// Whether it was made at its parent's head. It then pins exactly its start there.
    pub is_from_head: bool,
    pub wal: Wal,
}

pub struct History {
    pub scenario: Scenario,
    /// The first ones are the imports of the tenants.
    pub branches: Vec<Branch>,
    pub steps: Vec<Step>,
    pub tally: Tally,
}

impl History {
    pub fn new(scenario: Scenario, seed: u64) -> History {
        let history = History { scenario, branches: Vec::new(), steps: Vec::new(), tally: Tally::default() };
        let mut author = Author { history, random: Random(seed), written: Vec::new(), has_long_relations: false };
        (0..TENANTS).for_each(|tenant| author.import(tenant));
        match scenario {
            Scenario::Cores => (0..CHAPTERS).for_each(|chapter| author.chapter(chapter)),
            Scenario::FullQueues => author.bursts(),
        }
        let Author { mut history, written, .. } = author;
        history.steps.extend(written.iter().map(|branch| Step::Inspect(*branch, Backup::ForStart)));
        let records = history.branches.iter().map(|branch| branch.wal.ends.len() as u64 - 1).sum();
        history.tally.count(Event::Record.name(), records);
        history
    }
}

fn relation(database: Oid, relation: Oid) -> RelTag {
    RelTag { tablespace: DEFAULT_TABLESPACE, database, relation }
}

/// The first relation from `first` on whose first stripes lie in these eighths of the slot hash.
fn relation_in(database: Oid, first: Oid, eighths: &[u16]) -> RelTag {
    let fits = |rel: &RelTag| {
        (0..).zip(eighths).all(|(stripe, eighth)| slot_of(Place::main(*rel, stripe * STRIPE).key(), 3).0 == *eighth)
    };
    (first..).map(|number| relation(database, number)).find(fits).expect("the hash spreads relations")
}

/// The stripes of this relation lie at opposite ends of the hash, so with any number of cores they are on two of them. The second
/// tenant has it in its template.
fn long_relation(tenant: usize) -> RelTag {
    relation_in([DATABASE, TEMPLATE][tenant], 20_000, &[0, 7])
}

/// One relation in each eighth of the hash.
pub fn burst_relations() -> Vec<RelTag> {
    (0..8).map(|eighth| relation_in(DATABASE, 30_000, &[eighth])).collect()
}

struct Author {
    history: History,
    random: Random,
    /// The branches that get WAL.
    written: Vec<usize>,
    /// False at first, so that the first tenant is small for a while.
    has_long_relations: bool,
}

impl Author {
    fn note(&mut self, event: Event) {
        self.history.tally.count(event.name(), 1);
    }

    fn step(&mut self, step: Step) {
        self.history.steps.push(step);
    }

    fn wal(&mut self, branch: usize) -> (&mut Wal, &mut Random) {
        (&mut self.history.branches[branch].wal, &mut self.random)
    }

    /// The first tenant begins small. The second one has data checksums, and imports its long relation.
    fn import(&mut self, tenant: usize) {
        let start = Lsn(0x0100_0000 + 8 * self.random.between(20, 900));
        let mut wal = Wal::new(start, [Checksums::Off, Checksums::On][tenant]);
        let short = (0..6).map(|number| Place::main(short_relation(number), number % 2));
        let long = [0, STRIPE - 1, STRIPE].map(|block| Place::main(long_relation(tenant), block));
        short.chain(long.into_iter().filter(|_| tenant > 0)).for_each(|place| wal.import(place, &mut self.random));
        self.history.branches.push(Branch { tenant, parent: None, is_from_head: false, wal });
        self.written.push(tenant);
        self.step(Step::Window(tenant, 0));
    }

    fn chapter(&mut self, chapter: usize) {
        self.has_long_relations = chapter >= CHAPTERS / 6;
        for _ in 0..6 {
            let branch = if self.random.chance(400) { 0 } else { self.random.pick(&self.written) };
            self.commit(branch);
        }
        let branch = self.random.pick(&self.written);
        match chapter % 8 {
            0 | 4 => self.new_term(branch),
            1 => self.branch_at_head(branch),
            2 | 6 => self.copy_or_drop_database(if chapter % 8 == 2 { 0 } else { branch }),
            3 => self.branch_in_the_past(branch),
            5 if chapter > CHAPTERS / 3 => self.delete_a_branch(),
            5 => self.create_all_relations(),
            // The second tenant's copies of its long relation would make such a backup expensive.
            _ if chapter + 1 == CHAPTERS => {
                let last = self.written.iter().rfind(|branch| self.history.branches[**branch].tenant == 0);
                self.step(Step::Inspect(last.copied().unwrap_or(0), Backup::AllPages));
            }
            _ => self.step(Step::Inspect(branch, Backup::ForStart)),
        }
    }

    fn bursts(&mut self) {
        self.has_long_relations = true;
        for round in 0..3 {
            (0..TENANTS).for_each(|branch| self.commit(branch));
            if round == 1 {
                self.step(Step::Inspect(0, Backup::ForStart));
                self.step(Step::Flood);
            }
            // The flood reads the first burst, while each tenant gets another one.
            let (branch, first) = (round / 2, self.random.below(8) as usize);
            for rel in burst_relations().into_iter().cycle().skip(first).take(if round == 0 { 8 } else { 4 }) {
                let (wal, random) = self.wal(branch);
                (0..BURST_BLOCKS).step_by(32).for_each(|block| wal.images(Place::main(rel, block), 32, random));
            }
            self.commit(branch);
        }
    }

    fn create_all_relations(&mut self) {
        let (wal, random) = self.wal(0);
        for rel in (0..RELATIONS[0] - 1).map(short_relation).chain([long_relation(0)]) {
            if wal.fork(rel, Fork::Main).is_none() {
                wal.insert(Place::main(rel, 0), random);
            }
        }
        let is_original = |rel: RelTag, fork| fork == Fork::Main && !COPIES.contains(&rel.database);
        let relations = wal.model.forks(wal.end()).filter(|(rel, fork, _)| is_original(*rel, *fork)).count();
        self.history.tally.count(Event::Relation.name(), relations as u64);
        self.commit(0);
    }

    fn new_term(&mut self, branch: usize) {
        self.note(Event::Term);
        self.step(Step::Term(branch));
        // Otherwise the pageserver learns the term together with its WAL.
        if self.random.chance(250) {
            self.step(Step::Inspect(branch, Backup::ForStart));
        }
        self.commit(branch);
    }

    /// Adds a branch that begins at the present end of its parent. Chains stay so short that no branch leaves a living parent.
    fn add_branch(&mut self, parent: usize, is_from_head: bool) -> (usize, usize) {
        let branches = &self.history.branches;
        let is_deep = std::iter::successors(Some(parent), |branch| branches[*branch].parent).count() > 2;
        let parent = if is_deep { branches[parent].tenant } else { parent };
        self.commit(parent);
        let Branch { tenant, wal, .. } = &self.history.branches[parent];
        self.history.branches.push(Branch { tenant: *tenant, parent: Some(parent), is_from_head, wal: wal.branch() });
        (parent, self.history.branches.len() - 1)
    }

    /// The first of these branches is never written, so it keeps reading its parent below the cutoff.
    fn branch_at_head(&mut self, parent: usize) {
        self.note(Event::BranchAtHead);
        let (_, branch) = self.add_branch(parent, true);
        self.step(Step::Create(branch));
        if branch > TENANTS {
            self.written.push(branch);
        }
    }

    fn branch_in_the_past(&mut self, parent: usize) {
        self.note(Event::BranchInThePast);
        let tenant = self.history.branches[parent].tenant;
        self.step(Step::Window(tenant, 86_400));
        let (parent, branch) = self.add_branch(parent, false);
        self.commit(parent);
        self.step(Step::Create(branch));
        let seconds = self.random.pick(&[0, 0, 0, 1]);
        self.step(Step::Window(tenant, seconds));
        self.step(Step::Inspect(branch, Backup::ForStart));
        self.written.push(branch);
    }

    /// Prefers a parent, because its children then copy what they read from it.
    fn delete_a_branch(&mut self) {
        let is_parent = |index: &usize| self.history.branches.iter().any(|branch| branch.parent == Some(*index));
        let Some(branch) = self.written[TENANTS..].iter().copied().max_by_key(is_parent) else { return };
        self.written.retain(|written| *written != branch);
        self.note(Event::BranchDeleted);
        self.step(Step::Delete(branch));
    }

    /// The template is changed just before, so the copy needs values that are still on their way to other cores.
    fn copy_or_drop_database(&mut self, branch: usize) {
        let target = self.random.pick(&COPIES);
        let (wal, random) = self.wal(branch);
        wal.update_rel_map(TEMPLATE, random);
        if wal.model.forks(wal.end()).any(|(rel, ..)| rel.database == target) {
            wal.drop_database(target);
            self.note(Event::DatabaseDrop);
        }
        for number in [0, 8, 0] {
            self.change(branch, short_relation(number));
        }
        self.wal(branch).0.copy_database(TEMPLATE, target);
        self.note(Event::DatabaseCopy);
        self.commit(branch);
    }

    /// Writes some transactions, and lets the safekeeper send them.
    fn commit(&mut self, branch: usize) {
        for _ in 0..self.random.between(1, 3) {
            for _ in 0..self.random.between(1, 8) {
                let rel = self.some_relation(branch);
                self.change(branch, rel);
            }
            let rel = self.some_relation(branch);
            let (wal, random) = self.wal(branch);
            let is_droppable = wal.fork(rel, Fork::Main).is_some_and(|contents| contents.blocks <= NEAR_BLOCKS);
            let dropped = (is_droppable && random.chance(100)).then_some(rel);
            wal.end_transaction(dropped, random);
            self.history.tally.count(Event::Drop.name(), dropped.is_some().into());
        }
        self.step(Step::Commit(branch, self.history.branches[branch].wal.end()));
    }

    fn some_relation(&mut self, branch: usize) -> RelTag {
        let Branch { tenant, wal, .. } = &self.history.branches[branch];
        let rel = match self.random.below(10) {
            0..3 if self.has_long_relations || *tenant > 0 => long_relation(*tenant),
            // A few relations get long chains of deltas.
            3..5 => short_relation(self.random.below(3) as u32),
            _ => short_relation(self.random.below(u64::from(RELATIONS[*tenant]) - 1) as u32),
        };
        let copy = RelTag { database: self.random.pick(&COPIES), ..rel };
        if self.random.chance(400) && wal.fork(copy, Fork::Main).is_some() { copy } else { rel }
    }

    /// In a long relation, most of these blocks lie near the end of the first stripe.
    fn some_place(&mut self, rel: RelTag) -> Place {
        let is_long = rel.relation >= 20_000 && self.random.chance(850);
        let first = if is_long { self.random.pick(&[STRIPE - NEAR_BLOCKS, STRIPE]) } else { 0 };
        Place::main(rel, first + self.random.below(NEAR_BLOCKS.into()) as u32)
    }

    /// Writes one record for the relation.
    fn change(&mut self, branch: usize, rel: RelTag) {
        let (place, other) = (self.some_place(rel), self.some_place(rel));
        let (wal, random) = self.wal(branch);
        let Some(blocks) = wal.fork(rel, Fork::Main).map(|contents| contents.blocks) else {
            let is_reused = wal.model.names().any(|name| name == (rel, Fork::Main));
            wal.create(rel);
            return self.history.tally.count(Event::NumberReused.name(), is_reused.into());
        };
        let (before, changes) = (wal.page(place), wal.changes.len());
        match (random.below(100), page::live_tuple(&before)) {
            (0..4, _) if place.block < blocks => {
                wal.truncate(rel, place.block);
                self.history.tally.count(Event::StripeCutOff.name(), (place.block <= STRIPE && blocks > STRIPE).into());
                self.note(Event::Truncation);
            }
            (4..9, _) => {
                let count = random.between(1, 4) as u32;
                let first = if place.block < NEAR_BLOCKS { place.block.min(NEAR_BLOCKS - count) } else { STRIPE - count / 2 };
                wal.images(Place::main(rel, first), count, random);
            }
            (9, _) => wal.images(Place { rel, fork: Fork::Init, block: 0 }, 1, random),
            (10..22, Some(_)) => wal.set_visible(place),
            (22..32, Some(offset)) => wal.delete(place, offset),
            (32..65, Some(offset)) if other != place && page::has_room(&wal.page(other)) => {
                wal.update(place, offset, other, random)
            }
            _ if page::has_room(&before) => wal.insert(place, random),
            _ => wal.images(place, 1, random),
        }
        let halves: Vec<_> = self.wal(branch).0.changes[changes..].iter().map(|(_, place)| slot_of(place.key(), 1)).collect();
        self.history.tally.count(Event::RecordInTwoSlots.name(), halves.iter().any(|half| *half != halves[0]).into());
    }
}

/// Every eighth one belongs to the template.
fn short_relation(number: u32) -> RelTag {
    relation(if number.is_multiple_of(8) { TEMPLATE } else { DATABASE }, 16_384 + number)
}
