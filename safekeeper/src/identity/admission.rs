//! Decides when a safekeeper that has just started may make promises. There is no I/O here.

use ironpage_layout::NodeId;
use std::collections::BTreeSet;

/// It may once it has tried all its witnesses, and one of them has found nothing against its disk.
pub struct Admission {
    untried: BTreeSet<NodeId>,
    is_vouched_for: bool,
}

impl Admission {
    /// Without any witnesses, nothing has to be waited for.
    pub fn new(witnesses: impl IntoIterator<Item = NodeId>) -> Admission {
        let untried = BTreeSet::from_iter(witnesses);
        Admission { is_vouched_for: untried.is_empty(), untried }
    }

    pub fn silent(&mut self, witness: NodeId) {
        self.untried.remove(&witness);
    }

    pub fn vouches(&mut self, witness: NodeId) {
        self.untried.remove(&witness);
        self.is_vouched_for = true;
    }

    pub fn is_granted(&self) -> bool {
        self.is_vouched_for && self.untried.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_witnesses_must_be_tried_and_one_must_vouch() {
        assert!(Admission::new([]).is_granted());
        let (mut hasty, mut lonely) = (Admission::new([2, 3].map(NodeId)), Admission::new([2, 3].map(NodeId)));
        hasty.vouches(NodeId(2));
        [2, 3].map(NodeId).into_iter().for_each(|witness| lonely.silent(witness));
        assert!(!hasty.is_granted() && !lonely.is_granted());
        hasty.silent(NodeId(3));
        lonely.vouches(NodeId(3));
        assert!(hasty.is_granted() && lonely.is_granted());
    }
}
