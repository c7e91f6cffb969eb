//! A queue for each key, in the order of arrival. The lobby or an endpoint's places bound the number of waiting tasks.

use crate::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A queue exists while it has members. The width is part of its key, so a changed limit begins a new queue.
pub struct Turns<K>(Mutex<BTreeMap<(K, usize), Queue>>);

struct Queue {
    turns: Arc<Semaphore>,
    members: usize,
}

pub struct Turn<'a, K: Ord> {
    all: &'a Turns<K>,
    key: (K, usize),
    permit: Option<OwnedSemaphorePermit>,
}

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Turns(Mutex::default())
    }
}

impl<K: Ord + Clone> Turns<K> {
    /// At most `width` turns of a key are held at once.
    pub async fn wait(&self, key: K, width: usize) -> Turn<'_, K> {
        let turns = {
            let mut queues = lock(&self.0);
            let new = || Queue { turns: Arc::new(Semaphore::new(width)), members: 0 };
            let queue = queues.entry((key.clone(), width)).or_insert_with(new);
            queue.members += 1;
            queue.turns.clone()
        };
        // The turn exists before the wait, so a caller that gives up also leaves the queue.
        let mut turn = Turn { all: self, key: (key, width), permit: None };
        turn.permit = turns.acquire_owned().await.ok();
        turn
    }
}

impl<K: Ord> Turn<'_, K> {
    /// How many more turns of this key could begin now.
    pub fn vacancies(&self) -> usize {
        self.permit.as_ref().map_or(0, |permit| permit.semaphore().available_permits())
    }
}

impl<K: Ord> Drop for Turn<'_, K> {
    fn drop(&mut self) {
        let mut queues = lock(&self.all.0);
        match queues.get_mut(&self.key) {
            Some(Queue { members: members @ 2.., .. }) => *members -= 1,
            _ => drop(queues.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_full_queue_delays_only_its_own_key_and_ends_with_its_last_member() {
        let turns = Turns::default();
        let (first, second, other) = (turns.wait('a', 2).await, turns.wait('a', 2).await, turns.wait('b', 2).await);
        assert_eq!((second.vacancies(), other.vacancies()), (0, 1));
        assert!(timeout(Duration::ZERO, turns.wait('a', 2)).await.is_err());
        drop(first);
        drop((turns.wait('a', 2).await, second, other));
        assert!(lock(&turns.0).is_empty());
    }
}
