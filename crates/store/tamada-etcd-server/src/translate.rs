//! Converts between etcd's messages and the store's types, without I/O. [`check`] validates a request, [`to_store`]
//! converts it, [`from_store`] converts the reply, and [`shape`] filters and sorts a range.

pub mod check;
pub mod from_store;
pub mod shape;
pub mod to_store;

use bytes::Bytes;
use tamada_raft::Keys;

/// A range end of one zero byte selects the key and all keys after it.
const TO_THE_END: &[u8] = &[0];

pub fn keys(key: &[u8], range_end: &[u8]) -> Keys {
    let key = Bytes::copy_from_slice(key);
    match range_end {
        [] => Keys::One(key),
        TO_THE_END => Keys::From(key),
        end => Keys::Between(key, Bytes::copy_from_slice(end)),
    }
}

/// etcd's messages use `int64` for numbers that cannot be negative.
pub fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
