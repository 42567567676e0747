//! What the types need that derive their stored format: readers that tolerate malformed parts, and other spellings.
//!
//! Members of several releases share these formats. The order of such a type's fields is the order in the JSON, and a
//! new field needs `default`. The tables in `tamada-wire/tests/formats` pin what is written, and what is tolerated.

mod scalars;
pub mod spellings;

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// `None` if the value is malformed.
pub fn read<T: DeserializeOwned>(value: &Value) -> Option<T> {
    T::deserialize(value).ok()
}

/// Like [`read`], but refuses an array, from which a derived reader would fill the fields by their position.
pub fn read_struct<T: DeserializeOwned>(value: &Value) -> Option<T> {
    value.is_object().then(|| read(value))?
}

/// The well-formed entries of an object. Any other value has none.
pub fn read_entries<K: DeserializeOwned + Ord, V: DeserializeOwned>(object: &Value) -> BTreeMap<K, V> {
    let entries = object.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((read(&key.as_str().into())?, read(value)?))).collect()
}

/// For `deserialize_with`: a malformed field gets its type's default, as a missing one does.
pub fn or_absent<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(from: D) -> Result<T, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(from)?).unwrap_or_default())
}

/// For `deserialize_with`: [`read_struct`].
pub fn struct_or_absent<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<Option<T>, D::Error> {
    Ok(read_struct(&Value::deserialize(from)?))
}

/// For `deserialize_with`: [`read_entries`].
pub fn valid_entries<'de, D, K, V>(from: D) -> Result<BTreeMap<K, V>, D::Error>
where
    D: Deserializer<'de>,
    K: DeserializeOwned + Ord,
    V: DeserializeOwned,
{
    Ok(read_entries(&Value::deserialize(from)?))
}

/// For `deserialize_with`: the well-formed items of an array. Any other value has none.
pub(crate) fn valid_items<'de, D, List, T>(from: D) -> Result<List, D::Error>
where
    D: Deserializer<'de>,
    List: IntoIterator<Item = T> + FromIterator<T>,
    T: DeserializeOwned,
{
    Ok(Value::deserialize(from)?.as_array().into_iter().flatten().filter_map(read::<T>).collect())
}

/// A string, converted with `parse`.
fn parsed<'de, D: Deserializer<'de>, T>(from: D, parse: fn(&str) -> Option<T>, expected: &str) -> Result<T, D::Error> {
    parse(&String::deserialize(from)?).ok_or_else(|| Error::custom(format_args!("not {expected}")))
}
