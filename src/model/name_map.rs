//! A map for the names of HAProxy's backends, of which a generated file may have a hundred thousand.
//!
//! The map consists of two large allocations, which the allocator can return to the kernel. A `BTreeMap` would consist of many small
//! ones, and their pages would stay locked in memory after the map has been dropped.

use std::ops::Range;
use std::sync::Arc;

/// A map that does not change once it is built.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct BackendMap<T> {
    names: Arc<String>,
    /// The place of each name in `names`, with its value, in the order of the names.
    entries: Vec<(Range<usize>, T)>,
}

#[derive(Default)]
pub struct BackendMapBuilder<T> {
    names: String,
    entries: Vec<(Range<usize>, T)>,
}

impl<T> BackendMap<T> {
    pub fn get(&self, name: &str) -> Option<&T> {
        let index =
            self.entries.binary_search_by_key(&name, |(place, _)| name_at(&self.names, place)).ok()?;
        self.entries.get(index).map(|(_, value)| value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.entries.iter().map(|(place, value)| (name_at(&self.names, place), value))
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| name)
    }

    /// Returns a map with the values that `convert` returns. The two maps share their names.
    pub fn filter_map<U>(&self, convert: impl Fn(&str, &T) -> Option<U>) -> BackendMap<U> {
        let mut entries = Vec::with_capacity(self.entries.len());
        for (place, value) in &self.entries {
            entries.extend(convert(name_at(&self.names, place), value).map(|value| (place.clone(), value)));
        }
        BackendMap { names: Arc::clone(&self.names), entries }
    }
}

impl<T> BackendMapBuilder<T> {
    pub fn push(&mut self, name: &str, value: T) {
        let start = self.names.len();
        self.names.push_str(name);
        self.entries.push((start..self.names.len(), value));
    }

    /// `merge` combines the values of a name that was pushed more than once. It gets them in no particular order.
    pub fn finish(self, merge: impl Fn(&T, &T) -> T) -> BackendMap<T> {
        let Self { names, mut entries } = self;
        entries.sort_unstable_by_key(|(place, _)| name_at(&names, place));
        entries.dedup_by(|(place, value), (kept_place, kept)| {
            let is_repeated = name_at(&names, place) == name_at(&names, kept_place);
            if is_repeated {
                *kept = merge(kept, value);
            }
            is_repeated
        });
        BackendMap { names: Arc::new(names), entries }
    }
}

/// A name that is repeated gets its largest value.
impl<'a, T: Ord + Copy + Default> FromIterator<(&'a str, T)> for BackendMap<T> {
    fn from_iter<I: IntoIterator<Item = (&'a str, T)>>(entries: I) -> Self {
        let mut builder = BackendMapBuilder::default();
        entries.into_iter().for_each(|(name, value)| builder.push(name, value));
        builder.finish(|one, other| *one.max(other))
    }
}

fn name_at<'a>(names: &'a str, place: &Range<usize>) -> &'a str {
    names.get(place.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_has_one_value_in_any_order() {
        let map =
            BackendMap::from_iter([("web", 1), ("äpi", 2), ("web-2", 3), ("web", 4), ("", 5), ("web", 2)]);
        assert_eq!(Vec::from_iter(map.iter()), [("", &5), ("web", &4), ("web-2", &3), ("äpi", &2)]);
        let even = map.filter_map(|_, value| (value % 2 == 0).then_some(value * 10));
        assert_eq!(
            ["web", "web-2", "äpi", "we"].map(|name| even.get(name)),
            [Some(&40), None, Some(&20), None]
        );
    }
}
