//! Keeps a late definition from replacing a newer one, even if it comes from a control plane that has lost its lock.
//!
//! A sender takes a number before it reads the endpoint's row. A stale read came before the row's change, so its number is lower than
//! that of the definition after the change.

use crate::endpoint::Answer as Answered;
use crate::mutex::lock;
use ironpage_agent_wire::{Code, EndpointId, Number, Refusal};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// Older numbers are refused, so they need not be remembered.
const LIFE_NS: u64 = 300_000_000_000;

pub(super) struct Numbers {
    series: u64,
    began: Instant,
    last: Mutex<u64>,
    applied: Mutex<BTreeMap<EndpointId, Arc<Mutex<u64>>>>,
}

impl Default for Numbers {
    fn default() -> Numbers {
        Numbers {
            series: RandomState::new().hash_one(0),
            began: Instant::now(),
            last: Mutex::default(),
            applied: Mutex::default(),
        }
    }
}

impl Numbers {
    pub fn next(&self) -> Number {
        let mut last = lock(&self.last);
        *last = (*last + 1).max(self.began.elapsed().as_nanos() as u64);
        Number { series: self.series, value: *last }
    }

    pub fn is_ours(&self, number: Number) -> bool {
        number.series == self.series
    }

    /// Does nothing if a change with a later number has been made, because that one has all that this one has.
    pub fn apply(&self, id: &EndpointId, number: Number, change: impl FnOnce() -> Answered<()>) -> Answered<()> {
        let (mut all, oldest) = (lock(&self.applied), self.next().value.saturating_sub(LIFE_NS));
        if !self.is_ours(number) || number.value < oldest {
            return Err(Refusal::new(Code::Unavailable, "the definition is too old, or from before the agent's start"));
        }
        if all.len().is_power_of_two() {
            all.retain(|_, last| Arc::strong_count(last) > 1 || *lock(last) >= oldest);
        }
        let last = all.entry(id.clone()).or_default().clone();
        drop(all);
        let mut last = lock(&last);
        if number.value >= *last {
            change()?;
            *last = number.value;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_definition_does_not_reopen_a_gate_even_after_a_restart() {
        let (numbers, id) = (Numbers::default(), EndpointId::of_metadata());
        let (open, held) = (numbers.next(), numbers.next());
        numbers.apply(&id, held, || Ok(())).unwrap();
        numbers.apply(&id, open, || panic!("the gate is open again")).unwrap();
        assert_eq!(Numbers::default().apply(&id, open, || Ok(())).unwrap_err().code, Code::Unavailable);
    }
}
