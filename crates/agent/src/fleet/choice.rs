//! Chooses the machine for a wake-up. This does no I/O.

use ironpage_agent_wire::machines::{MachineId, Resources};

/// A machine that can run endpoints.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub id: MachineId,
    pub capacity: Resources,
    pub promised: Resources,
    pub total: Resources,
    pub idle: Resources,
    /// Whether it has all the software of the pageserver host.
    pub is_complete: bool,
}

/// `preferred` wins if it has room. Otherwise promises and the measured load count alike: endpoints use more than their minimum, and the
/// load does not show those that have just been placed.
pub fn best(candidates: &[Candidate], need: Resources, preferred: Option<MachineId>) -> Option<MachineId> {
    let with_room = candidates.iter().filter(|it| it.promised.plus(need).fits(it.capacity));
    let free =
        |it: &Candidate| thousandths(it.capacity.minus(it.promised.plus(need)), it.capacity) + thousandths(it.idle, it.total);
    with_room.max_by_key(|it| (Some(it.id) == preferred, it.is_complete, free(it))).map(|it| it.id)
}

/// Of the scarcer resource.
fn thousandths(part: Resources, whole: Resources) -> u64 {
    let of = |part: u64, whole| (part.saturating_mul(1000).checked_div(whole)).unwrap_or(0).min(1000);
    of(part.millicpus, whole.millicpus).min(of(part.memory_mib, whole.memory_mib))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEED: Resources = Resources { millicpus: 500, memory_mib: 512 };

    fn machine(id: u64, cpus: u64, gib: u64) -> Candidate {
        let all = Resources { millicpus: cpus * 1000, memory_mib: gib << 10 };
        Candidate { id: MachineId(id), capacity: all, promised: Resources::default(), total: all, idle: all, is_complete: true }
    }

    #[test]
    fn fills_machines_evenly_and_none_beyond_its_scarcer_resource() {
        let (mut all, mut order) = ([machine(0, 2, 64), machine(1, 64, 4), machine(2, 0, 0)], Vec::new());
        while let Some(MachineId(id)) = best(&all, NEED, Some(MachineId(2))) {
            all[id as usize].promised = all[id as usize].promised.plus(NEED);
            order.push(id);
        }
        let counts = |order: &[u64]| [0, 1, 2].map(|id| order.iter().filter(|it| **it == id).count());
        assert_eq!([counts(&order[..6]), counts(&order)], [[2, 4, 0], [4, 8, 0]]);
    }

    #[test]
    fn avoids_a_busy_machine_unless_the_other_lacks_software_or_the_unlogged_tables() {
        let (busy, idle) = (Candidate { idle: NEED, ..machine(1, 8, 8) }, machine(2, 4, 4));
        assert_eq!(best(&[busy, idle], NEED, None), Some(idle.id));
        assert_eq!(best(&[busy, idle], NEED, Some(busy.id)), Some(busy.id));
        assert_eq!(best(&[busy, Candidate { is_complete: false, ..idle }], NEED, None), Some(busy.id));
    }
}
