//! A cache that is bounded in bytes. Eviction is second chance (CLOCK).

use ironpage_io::collections::Map;
use std::collections::VecDeque;
use std::hash::Hash;
use std::rc::Rc;

struct Entry<V> {
    value: Rc<V>,
    bytes: usize,
    /// Whether the value was used since the clock hand last passed it.
    used: bool,
}

/// Holds values that never change. A single value that is larger than the bound is kept until the next one comes.
pub struct Cache<K, V> {
    entries: Map<K, Entry<V>>,
    /// All keys. The clock hand points at the first.
    clock: VecDeque<K>,
    bytes: usize,
    bytes_max: usize,
}

impl<K: Copy + Eq + Hash, V> Cache<K, V> {
    pub fn new(bytes_max: usize) -> Cache<K, V> {
        Cache { entries: Map::default(), clock: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&mut self, key: K) -> Option<Rc<V>> {
        let entry = self.entries.get_mut(&key)?;
        entry.used = true;
        Some(entry.value.clone())
    }

    pub fn insert(&mut self, key: K, value: Rc<V>, bytes: usize) {
        if self.entries.contains_key(&key) {
            return;
        }
        self.make_room(bytes);
        self.entries.insert(key, Entry { value, bytes, used: false });
        self.clock.push_back(key);
        self.bytes += bytes;
    }

    pub fn limit_to(&mut self, bytes_max: usize) {
        if std::mem::replace(&mut self.bytes_max, bytes_max) > bytes_max {
            self.make_room(0);
        }
    }

    fn make_room(&mut self, bytes: usize) {
        while self.bytes + bytes > self.bytes_max
            && let Some(next) = self.clock.pop_front()
        {
            if self.entries.get_mut(&next).is_some_and(|entry| std::mem::take(&mut entry.used)) {
                self.clock.push_back(next);
            } else {
                self.bytes -= self.entries.remove(&next).map_or(0, |entry| entry.bytes);
            }
        }
    }

    pub fn remove_if(&mut self, is_gone: impl Fn(&K) -> bool) {
        self.clock.retain(|key| !is_gone(key));
        self.bytes -= self.entries.extract_if(|key, _| is_gone(key)).map(|(_, entry)| entry.bytes).sum::<usize>();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_within_its_bound_and_keeps_what_is_used() {
        let mut cache = Cache::new(40);
        for n in 0..100 {
            cache.insert(n, Rc::new(n), 5 + n % 7);
            assert!(cache.bytes() <= 40);
            assert_eq!(cache.get(0), Some(Rc::new(0)), "the one used after every insert stays");
        }
        assert_eq!((cache.get(99), cache.get(1)), (Some(Rc::new(99)), None));
        cache.remove_if(|key| *key != 0);
        assert_eq!((cache.bytes(), cache.clock.len()), (5, 1));
    }
}
