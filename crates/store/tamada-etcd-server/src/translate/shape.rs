//! Filters, sorts and limits the result of a range request, as etcd does. The store only returns keys in key order.
//!
//! 1. Without a sort order and without revision filters, etcd applies the limit while reading. It reads one extra key
//!    to learn whether there are more.
//! 2. Otherwise it reads all keys, applies the revision filters, sorts, and then applies the limit.
//! 3. A sort target other than the key, without a sort order, sorts ascending, but still counts as case 1: only the
//!    keys that were read are sorted. The endpoint reproduces this quirk.

use std::cmp::Ordering;

use tamada_etcd_proto::{RangeRequest, SortOrder, SortTarget};
use tamada_raft::{KeyValue, Part, RangeReply};

use super::signed;

/// How many keys to read.
pub fn limit(request: &RangeRequest) -> u64 {
    match u64::try_from(request.limit) {
        Ok(0) | Err(_) => 0,
        Ok(_) if reads_all(request) => 0,
        Ok(limit) => limit + 1,
    }
}

/// How much of each key to read.
pub fn part(request: &RangeRequest) -> Part {
    let sorts_by_value = request.sort_target() == SortTarget::Value;
    match (request.count_only, request.keys_only) {
        (true, _) => Part::CountOnly,
        (false, true) if !sorts_by_value => Part::KeysOnly,
        (false, _) => Part::Whole,
    }
}

/// Returns the keys for the response, and whether the limit cut off more.
pub fn select(request: &RangeRequest, read: RangeReply) -> (Vec<KeyValue>, bool) {
    let mut kvs = read.kvs;
    kvs.retain(|kv| is_wanted(request, kv));
    sort(request, &mut kvs);
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit != 0).unwrap_or(usize::MAX);
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    (kvs, more)
}

fn reads_all(request: &RangeRequest) -> bool {
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    request.sort_order() != SortOrder::None || filters.iter().any(|revision| *revision != 0)
}

fn is_wanted(request: &RangeRequest, kv: &KeyValue) -> bool {
    let within = |revision: u64, min: i64, max: i64| {
        let revision = signed(revision);
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    within(kv.modified, request.min_mod_revision, request.max_mod_revision)
        && within(kv.created, request.min_create_revision, request.max_create_revision)
}

fn sort(request: &RangeRequest, kvs: &mut [KeyValue]) {
    let by: fn(&KeyValue, &KeyValue) -> Ordering = match request.sort_target() {
        SortTarget::Key => |a, b| a.key.cmp(&b.key),
        SortTarget::Version => |a, b| a.version.cmp(&b.version),
        SortTarget::Create => |a, b| a.created.cmp(&b.created),
        SortTarget::Mod => |a, b| a.modified.cmp(&b.modified),
        SortTarget::Value => |a, b| a.value.cmp(&b.value),
    };
    match request.sort_order() {
        SortOrder::None | SortOrder::Ascend => kvs.sort_by(by),
        SortOrder::Descend => kvs.sort_by(|a, b| by(b, a)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn kv(key: &str, modified: u64, value: &str) -> KeyValue {
        let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
        KeyValue { key, value, created: 1, modified, version: 1, lease: 0 }
    }

    fn three() -> RangeReply {
        RangeReply { kvs: vec![kv("a", 30, "y"), kv("b", 10, "x"), kv("c", 20, "z")], count: 3 }
    }

    #[track_caller]
    fn check(request: &RangeRequest, expected: &str) {
        let (kvs, more) = select(request, three());
        let names: Vec<_> = kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key)).collect();
        assert_eq!(format!("{}{}", names.join(" "), if more { " …" } else { "" }), expected);
    }

    #[test]
    fn keys_are_sorted_by_name_by_default() {
        let by = |target: SortTarget, order: SortOrder| RangeRequest {
            sort_target: target.into(),
            sort_order: order.into(),
            ..RangeRequest::default()
        };
        check(&RangeRequest::default(), "a b c");
        check(&by(SortTarget::Key, SortOrder::Descend), "c b a");
        check(&by(SortTarget::Mod, SortOrder::Ascend), "b c a");
        check(&by(SortTarget::Value, SortOrder::Descend), "c a b");
        check(&by(SortTarget::Mod, SortOrder::None), "b c a");
    }

    #[test]
    fn limit_applies_after_sorting_and_sets_more() {
        let request = RangeRequest { sort_target: SortTarget::Mod.into(), limit: 2, ..RangeRequest::default() };
        check(&request, "b c …");
        assert_eq!(limit(&request), 3);
        let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..request };
        check(&descending, "a c …");
        assert_eq!(limit(&descending), 0);
    }

    #[test]
    fn revision_filters_select_keys() {
        let request = RangeRequest { min_mod_revision: 15, max_mod_revision: 30, limit: 1, ..RangeRequest::default() };
        check(&request, "a …");
        assert_eq!(limit(&request), 0);
    }

    #[test]
    fn sorting_by_value_reads_values() {
        let keys_only = RangeRequest { keys_only: true, ..RangeRequest::default() };
        assert_eq!(part(&keys_only), Part::KeysOnly);
        let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..keys_only };
        assert_eq!(part(&by_value), Part::Whole);
        let (kvs, _) = select(&by_value, three());
        assert!(kvs[0].key == "b" && kvs[0].value.is_empty());
    }
}
