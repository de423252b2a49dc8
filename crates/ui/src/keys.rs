//! etcd's keys as a tree, one directory at a time.

use serde::Serialize;
use std::collections::BTreeSet;
use std::ops::Bound;

/// A longer list would not be read. `etcdctl` shows all.
const MAX_ENTRIES: usize = 1000;

#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct Directory<'a> {
    entries: Vec<Entry<'a>>,
    /// How many keys are in no listed entry.
    left_out: usize,
}

#[derive(Debug, PartialEq, Serialize)]
struct Entry<'a> {
    /// A key, or a prefix that ends with a slash.
    path: &'a str,
    /// How many keys have that prefix. A single key has no count.
    keys: Option<usize>,
}

/// Lists what follows `prefix`, up to the next slash.
pub(crate) fn directory<'a>(keys: &'a BTreeSet<String>, prefix: &str) -> Directory<'a> {
    let mut listed = Directory::default();
    for key in keys.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).take_while(|key| key.starts_with(prefix)) {
        // The first slash of a key separates nothing.
        let slash = key.match_indices('/').map(|(at, _)| at).find(|at| *at >= prefix.len().max(1));
        let path = slash.map_or(key.as_str(), |at| &key[..=at]);
        let is_full = listed.entries.len() == MAX_ENTRIES;
        match listed.entries.last_mut() {
            Some(Entry { path: last, keys: Some(count) }) if *last == path => *count += 1,
            _ if is_full => listed.left_out += 1,
            _ => listed.entries.push(Entry { path, keys: slash.map(|_| 1) }),
        }
    }
    listed
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn leaves(keys: &BTreeSet<String>, prefix: &str) -> Vec<String> {
        let below = |entry: Entry| match entry.keys {
            Some(count) => Some(leaves(keys, entry.path)).filter(|found| found.len() == count).expect("the right count"),
            None => vec![entry.path.to_owned()],
        };
        directory(keys, prefix).entries.into_iter().flat_map(below).collect()
    }

    #[test]
    fn a_long_list_says_how_much_it_leaves_out() {
        let keys = (0..MAX_ENTRIES + 7).map(|number| format!("/a/{number}")).collect();
        assert_eq!(directory(&keys, "").entries, [Entry { path: "/a/", keys: Some(MAX_ENTRIES + 7) }]);
        assert_eq!(directory(&keys, "/a/").left_out, 7);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_tree_has_every_key_once(keys in proptest::collection::btree_set("[/aé.]{1,6}", 0..20)) {
            prop_assert_eq!(leaves(&keys, ""), Vec::from_iter(keys.iter().cloned()));
        }
    }
}
