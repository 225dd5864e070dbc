//! A map for notes about paths or databases, which may disappear without notice.

use std::collections::BTreeMap;

/// So many entries are never worth a search.
const FEW: usize = 64;

#[derive(Default)]
pub(crate) struct Pruned<V> {
    entries: BTreeMap<String, V>,
    /// How many entries the last search has left.
    kept: usize,
}

impl<V> Pruned<V> {
    pub(crate) fn get(&self, key: &str) -> Option<&V> {
        self.entries.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut V> {
        self.entries.get_mut(key)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &String> {
        self.entries.keys()
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.entries.remove(key);
    }

    /// Returns the former value. Each time that the map has doubled, drops the other keys for which `exists` is false.
    pub(crate) fn insert(&mut self, key: &str, value: V, exists: impl Fn(&str) -> bool) -> Option<V> {
        if self.entries.len() >= 2 * self.kept + FEW {
            self.entries.retain(|other, _| other == key || exists(other));
            self.kept = self.entries.len();
        }
        self.entries.insert(key.to_owned(), value)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_existing_keys_add_up_and_searches_are_rare() {
        let (mut map, looks) = (Pruned::default(), Cell::new(0));
        for number in 1..=10_000 {
            map.insert(&number.to_string(), number, |key| {
                looks.set(looks.get() + 1);
                key.ends_with("00")
            });
        }
        assert!(map.entries.len() <= 200 + FEW && looks.get() <= 20_000);
        assert!((1..=100).all(|it| map.get(&format!("{it}00")) == Some(&(100 * it))));
    }
}
