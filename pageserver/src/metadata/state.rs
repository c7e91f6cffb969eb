//! Keeps all tenants and branches in memory, and decides which changes are allowed.

use super::{BranchRecord, BranchState, Invalid, Record, TenantRecord, TenantState, is_name};
use ironpage_layout::members::Assignment;
use ironpage_layout::metadata::BranchKind;
use ironpage_layout::metadata::MAX_MEMBERS;
use ironpage_layout::{NodeId, TenantId, TimelineId};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Maximum number of tenants.
pub const TENANTS_MAX: usize = 10_000;
/// Maximum number of branches of all tenants. A journal that is written anew contains all of them.
pub const BRANCHES_MAX: usize = 100_000;
/// Number of branches that an error message names at most.
const LISTED_MAX: usize = 20;

/// A pure state machine: [`State::with`] returns the state after a change, or the reason why the change is not allowed. Copies
/// share their records, so copying the state is cheap compared with the disk write of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    tenants: BTreeMap<TenantId, Rc<TenantRecord>>,
    branches: BTreeMap<(TenantId, TimelineId), Rc<BranchRecord>>,
    tenant_names: BTreeMap<Rc<str>, TenantId>,
    /// Names of all branches that are not being deleted. The name of a deleted branch is free at once.
    branch_names: BTreeMap<(TenantId, Rc<str>), TimelineId>,
    /// For each branch: its tenant, its parent or ancestor, and the branch itself.
    children: BTreeSet<(TenantId, TimelineId, TimelineId)>,
}

impl State {
    pub fn tenants(&self) -> impl Iterator<Item = &Rc<TenantRecord>> {
        self.tenants.values()
    }

    pub fn tenant(&self, id: TenantId) -> Option<&Rc<TenantRecord>> {
        self.tenants.get(&id)
    }

    pub fn tenant_named(&self, name: &str) -> Option<&Rc<TenantRecord>> {
        self.tenant(*self.tenant_names.get(name)?)
    }

    /// All branches, including those that are being created or deleted.
    pub fn branches(&self) -> impl Iterator<Item = &Rc<BranchRecord>> {
        self.branches.values()
    }

    pub fn branches_of(&self, tenant: TenantId) -> impl Iterator<Item = &Rc<BranchRecord>> {
        self.branches.range((tenant, TimelineId([0; 16]))..=(tenant, TimelineId([0xff; 16]))).map(|(_, branch)| branch)
    }

    pub fn branch(&self, tenant: TenantId, timeline: TimelineId) -> Option<&Rc<BranchRecord>> {
        self.branches.get(&(tenant, timeline))
    }

    /// The branch of that name that is not being deleted.
    pub fn branch_named(&self, tenant: TenantId, name: &str) -> Option<&Rc<BranchRecord>> {
        self.branch(tenant, *self.branch_names.get(&(tenant, name.into()))?)
    }

    /// The branches that were made from this one or read it, including those that are being deleted.
    pub fn children(&self, tenant: TenantId, timeline: TimelineId) -> impl Iterator<Item = &Rc<BranchRecord>> {
        let range = (tenant, timeline, TimelineId([0; 16]))..=(tenant, timeline, TimelineId([0xff; 16]));
        self.children.range(range).filter_map(move |(_, _, child)| self.branch(tenant, *child))
    }

    /// The branches that read this one. It must exist for as long as they do.
    pub fn readers(&self, tenant: TenantId, timeline: TimelineId) -> impl Iterator<Item = &Rc<BranchRecord>> {
        self.children(tenant, timeline).filter(move |child| child.ancestor == Some(timeline))
    }

    /// Records that lead to this state: each tenant before its branches, and ancestors before the branches that read them.
    pub fn records(&self) -> Vec<Record> {
        self.tenants.keys().flat_map(|tenant| self.records_of(*tenant)).collect()
    }

    /// The same for one tenant. Empty if there is no such tenant.
    pub fn records_of(&self, tenant: TenantId) -> Vec<Record> {
        let mut records: Vec<Record> = self.tenant(tenant).map(|tenant| Record::Tenant((**tenant).clone())).into_iter().collect();
        let mut pending: Vec<&Rc<BranchRecord>> = self.branches_of(tenant).filter(|branch| branch.ancestor.is_none()).collect();
        while let Some(branch) = pending.pop() {
            records.push(Record::Branch((**branch).clone()));
            pending.extend(self.readers(branch.tenant, branch.timeline));
        }
        records
    }

    /// The state after `records`. They are applied as one change, so names may be swapped.
    pub fn with(&self, records: &[Record]) -> Result<State, Invalid> {
        let mut next = self.clone();
        next.apply(records)?;
        Ok(next)
    }

    /// Like [`State::with`], but in place. After an error the state is inconsistent, and must be discarded.
    pub fn apply(&mut self, records: &[Record]) -> Result<(), Invalid> {
        for record in records {
            self.leave_names(record);
        }
        // A tenant that moves to another pageserver takes its active branches along.
        let leaving = records.last().and_then(|last| if let Record::TenantGone(id) = last { Some(*id) } else { None });
        for record in records {
            self.take(record, leaving)?;
        }
        for record in records {
            self.check(record)?;
        }
        Ok(())
    }

    /// Frees the name of the tenant or branch that a record changes.
    fn leave_names(&mut self, record: &Record) {
        match record {
            Record::Tenant(TenantRecord { id, .. }) | Record::TenantGone(id) => {
                if let Some(old) = self.tenants.get(id) {
                    self.tenant_names.remove(&*old.name);
                }
            }
            Record::Branch(BranchRecord { tenant, timeline, .. }) | Record::BranchGone(tenant, timeline) => {
                if let Some(old) = self.branches.get(&(*tenant, *timeline)).filter(|old| old.state != BranchState::Deleting) {
                    self.branch_names.remove(&(*tenant, old.name.as_str().into()));
                }
            }
        }
    }

    fn take(&mut self, record: &Record, leaving: Option<TenantId>) -> Result<(), Invalid> {
        match record {
            Record::Tenant(tenant) => self.take_tenant(tenant),
            Record::Branch(branch) => self.take_branch(branch),
            Record::TenantGone(id) => match self.tenants.remove(id) {
                Some(_) => Ok(()),
                None => Err(Invalid::NoTenant { tenant: *id }),
            },
            Record::BranchGone(tenant, timeline) => match self.branches.remove(&(*tenant, *timeline)) {
                Some(old) if old.state == BranchState::Active && leaving != Some(*tenant) => {
                    Err(Invalid::Fixed { timeline: *timeline, what: "an active branch, deleted without a trace," })
                }
                Some(old) => {
                    self.leave_parents(&old);
                    Ok(())
                }
                None => Err(Invalid::NoBranch { tenant: *tenant, timeline: *timeline }),
            },
        }
    }

    fn leave_parents(&mut self, old: &BranchRecord) {
        for above in above(old) {
            self.children.remove(&above);
        }
    }

    fn take_tenant(&mut self, tenant: &TenantRecord) -> Result<(), Invalid> {
        if !is_name(&tenant.name) {
            return Err(Invalid::Name { name: tenant.name.clone() });
        }
        let old = self.tenants.insert(tenant.id, Rc::new(tenant.clone()));
        if old.is_some_and(|old| old.state == TenantState::Deleting && tenant.state != TenantState::Deleting) {
            return Err(Invalid::TenantDeleting { name: tenant.name.clone() });
        }
        if self.tenants.len() > TENANTS_MAX {
            return Err(Invalid::TooMany { what: "tenants", max: TENANTS_MAX });
        }
        match self.tenant_names.insert(tenant.name.as_str().into(), tenant.id) {
            Some(other) if other != tenant.id => Err(Invalid::TenantExists { name: tenant.name.clone() }),
            _ => Ok(()),
        }
    }

    fn take_branch(&mut self, branch: &BranchRecord) -> Result<(), Invalid> {
        let (tenant, timeline) = (branch.tenant, branch.timeline);
        if !is_name(&branch.name) {
            return Err(Invalid::Name { name: branch.name.clone() });
        }
        if branch.safekeepers.len() > MAX_MEMBERS {
            return Err(Invalid::TooMany { what: "safekeepers of a branch", max: MAX_MEMBERS });
        }
        let fixed = |what| Err(Invalid::Fixed { timeline, what });
        let is_assigned = |it: &Assignment| it.membership.is_set() && *it.membership.members == *branch.safekeepers;
        if !branch.safekeepers.is_sorted_by(|a, b| a < b) || !branch.assignment.as_deref().is_none_or(is_assigned) {
            return fixed("the list of its safekeepers");
        }
        // An ancestor must exist before the branches that read it, so no branch can be its own ancestor.
        if let Some(ancestor) = branch.ancestor.filter(|ancestor| !self.branches.contains_key(&(tenant, *ancestor))) {
            return Err(Invalid::NoAncestor { timeline, ancestor });
        }
        match self.branches.insert((tenant, timeline), Rc::new(branch.clone())) {
            Some(old) => {
                if let Some(what) = forbidden(&old, branch) {
                    return fixed(what);
                }
                let deleted =
                    old.ancestor.and_then(|id| self.branch(tenant, id)).filter(|above| above.state == BranchState::Deleting);
                if old.ancestor != branch.ancestor && deleted.is_none_or(|deleted| deleted.ancestor != branch.ancestor) {
                    return fixed("its ancestor");
                }
                self.leave_parents(&old);
            }
            None => {
                if self.branches.len() > BRANCHES_MAX {
                    return Err(Invalid::TooMany { what: "branches", max: BRANCHES_MAX });
                }
            }
        }
        self.children.extend(above(branch));
        if branch.state == BranchState::Deleting {
            return Ok(());
        }
        match self.branch_names.insert((tenant, branch.name.as_str().into()), timeline) {
            Some(other) if other != timeline => {
                let tenant = self.tenants.get(&tenant).map_or_else(String::new, |tenant| tenant.name.clone());
                Err(Invalid::BranchExists { tenant, name: branch.name.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Checks what must hold once all records are applied.
    fn check(&self, record: &Record) -> Result<(), Invalid> {
        match record {
            Record::Tenant(_) => Ok(()),
            Record::TenantGone(id) => match names(self.branches_of(*id)) {
                None => Ok(()),
                Some(branches) => Err(Invalid::TenantHasBranches { tenant: *id, branches }),
            },
            Record::Branch(branch) => {
                let tenant = branch.tenant;
                let owner = self.tenants.get(&tenant).ok_or(Invalid::NoTenant { tenant })?;
                if branch.state == BranchState::Creating && owner.state == TenantState::Deleting {
                    return Err(Invalid::TenantDeleting { name: owner.name.clone() });
                }
                self.check_ancestor(branch)?;
                self.check_readers(branch)
            }
            Record::BranchGone(tenant, timeline) => match names(self.readers(*tenant, *timeline)) {
                None => Ok(()),
                Some(children) => Err(Invalid::HasChildren { name: timeline.to_string(), children }),
            },
        }
    }

    /// A branch's ancestor must exist as long as the branch does. It may be deleted, but then gets no new branches.
    fn check_ancestor(&self, branch: &BranchRecord) -> Result<(), Invalid> {
        let Some(ancestor) = branch.ancestor else { return Ok(()) };
        match self.branch(branch.tenant, ancestor) {
            Some(above) if branch.state == BranchState::Deleting || above.state == BranchState::Active => Ok(()),
            Some(above) if (branch.state, above.state) == (BranchState::Active, BranchState::Deleting) => Ok(()),
            _ => Err(Invalid::NoAncestor { timeline: branch.timeline, ancestor }),
        }
    }

    fn check_readers(&self, branch: &BranchRecord) -> Result<(), Invalid> {
        if branch.state != BranchState::Deleting {
            return Ok(());
        }
        let unfinished = self.readers(branch.tenant, branch.timeline).filter(|child| child.state == BranchState::Creating);
        match names(unfinished) {
            None => Ok(()),
            Some(children) => Err(Invalid::HasChildren { name: branch.name.clone(), children }),
        }
    }
}

/// The entries of a branch in `children`.
fn above(branch: &BranchRecord) -> impl Iterator<Item = (TenantId, TimelineId, TimelineId)> {
    let (tenant, timeline) = (branch.tenant, branch.timeline);
    [branch.parent, branch.ancestor].into_iter().flatten().map(move |above| (tenant, above, timeline))
}

/// The names of branches, as a refusal lists them; `None` if there is none.
fn names<'a>(branches: impl Iterator<Item = &'a Rc<BranchRecord>>) -> Option<String> {
    let names: Vec<String> = branches.map(|branch| format!("'{}'", branch.name)).collect();
    match names.len() {
        0 => None,
        1..=LISTED_MAX => Some(names.join(", ")),
        all => Some(format!("{} and {} more", names.get(..LISTED_MAX)?.join(", "), all - LISTED_MAX)),
    }
}

/// Whether the branch is written, and cannot commit without the `lost` safekeepers.
pub fn lacks_majority(branch: &BranchRecord, lost: &[NodeId]) -> bool {
    let left = branch.safekeepers.iter().filter(|node| !lost.contains(node)).count();
    branch.state == BranchState::Active && !branch.safekeepers.is_empty() && left <= branch.safekeepers.len() / 2
}

/// Whether changes of the journal can lead from one record of a branch to the other.
pub fn may_follow(old: &BranchRecord, new: &BranchRecord) -> bool {
    forbidden(old, new).is_none()
}

/// What changes in a branch's record although it must not.
fn forbidden(old: &BranchRecord, new: &BranchRecord) -> Option<&'static str> {
    use BranchState::{Active, Creating, Deleting};
    let is_forward = matches!(
        (old.state, new.state),
        (Creating, Creating | Active | Deleting) | (Active, Active | Deleting) | (Deleting, Deleting)
    );
    let membership = |branch: &BranchRecord| branch.assignment.as_ref().map(|assignment| assignment.membership);
    let may_move = match (membership(old), membership(new)) {
        _ if new.kind == BranchKind::Archive && new.safekeepers.is_empty() => true,
        (None, None) => old.safekeepers.iter().all(|member| new.safekeepers.contains(member)),
        (Some(_), None) => false,
        (old, Some(new)) => old.is_none_or(|old| old == new || new.revision > old.revision && new.floor >= old.floor),
    };
    [
        ("its state", !is_forward),
        ("its start", old.state != Creating && (old.start_lsn, old.prev_record_lsn) != (new.start_lsn, new.prev_record_lsn)),
        ("the server it belongs to", (old.system_id, old.postgres_version) != (new.system_id, new.postgres_version)),
        ("the list of its safekeepers", !may_move),
    ]
    .into_iter()
    .find_map(|(what, changes)| changes.then_some(what))
}
