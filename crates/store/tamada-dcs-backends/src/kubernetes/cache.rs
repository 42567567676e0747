//! The newest known state of a set of objects, merged from lists, watch events and the responses to writes.
//!
//! These arrive in any order. The cache goes back only if the server itself does.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::kubernetes::object::Object;

#[derive(Default)]
pub struct Cache {
    /// The revision of the newest list; `None` before the first.
    listed_at: Option<u64>,
    /// Each name's last change. A deletion is kept until a list includes it, so that an older list cannot undo it.
    changes: BTreeMap<String, Change>,
}

struct Change {
    revision: u64,
    object: Option<Arc<Object>>,
}

impl Cache {
    pub fn is_listed(&self) -> bool {
        self.listed_at.is_some()
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Object>> {
        self.changes.get(name)?.object.as_ref()
    }

    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.changes.values().filter_map(|change| change.object.as_deref())
    }

    /// The revision of the last known change to any of the objects.
    pub fn last_change(&self) -> u64 {
        self.changes.values().map(|change| change.revision).max().unwrap_or(0)
    }

    /// The highest revision that the server has reported.
    pub fn revision(&self) -> u64 {
        self.last_change().max(self.listed_at.unwrap_or(0))
    }

    /// Merges a consistent list. `known` is [`Self::revision`] from before the request: a list that is older than that
    /// comes from a server that has lost data, and replaces everything.
    pub fn apply_list(&mut self, known: u64, revision: u64, objects: Vec<Object>) {
        if revision < known {
            *self = Self::default();
        } else if Some(revision) < self.listed_at {
            return;
        }
        self.listed_at = Some(revision);
        self.changes.retain(|_, change| change.revision > revision);
        for object in objects {
            let (name, revision) = (object.name.clone(), object.revision);
            self.changes.entry(name).or_insert(Change { revision, object: Some(Arc::new(object)) });
        }
    }

    pub fn apply_write(&mut self, object: Arc<Object>) {
        self.apply(object.name.clone(), Change { revision: object.revision, object: Some(object) });
    }

    pub fn apply_deletion(&mut self, object: &Object) {
        self.apply(object.name.clone(), Change { revision: object.revision, object: None });
    }

    fn apply(&mut self, name: String, change: Change) {
        let known = self.changes.get(&name).map(|known| known.revision).max(self.listed_at);
        if Some(change.revision) > known {
            self.changes.insert(name, change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &str, revision: u64) -> Object {
        Object { name: name.into(), revision, ..Object::default() }
    }

    fn content(cache: &Cache) -> Vec<(&str, u64)> {
        cache.objects().map(|object| (object.name.as_str(), object.revision)).collect()
    }

    #[test]
    fn a_slow_list_undoes_no_later_change() {
        let mut cache = Cache::default();
        cache.apply_write(object("a", 12).into());
        cache.apply_deletion(&object("b", 13));
        cache.apply_list(0, 10, vec![object("a", 5), object("b", 6), object("c", 7)]);
        assert_eq!(content(&cache), [("a", 12), ("c", 7)]);
        cache.apply_list(0, 4, vec![object("d", 3)]);
        assert_eq!(content(&cache), [("a", 12), ("c", 7)]);
    }

    #[test]
    fn a_slow_event_undoes_no_list() {
        let mut cache = Cache::default();
        cache.apply_list(0, 10, vec![object("a", 9)]);
        cache.apply_write(object("a", 8).into());
        cache.apply_write(object("deleted", 7).into());
        cache.apply_deletion(&object("a", 6));
        assert_eq!(content(&cache), [("a", 9)]);
    }

    #[test]
    fn a_server_that_went_back_replaces_everything() {
        let mut cache = Cache::default();
        cache.apply_list(0, 100, vec![object("a", 90), object("b", 95)]);
        cache.apply_list(cache.revision(), 10, vec![object("a", 9)]);
        assert_eq!((content(&cache), cache.revision()), (vec![("a", 9)], 10));
    }
}
