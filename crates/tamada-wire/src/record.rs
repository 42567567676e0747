//! Structs that travel as JSON objects with one key for each field.
//!
//! Tamada's own documents need none of the leniency of Patroni's formats, so one declaration gives both directions.
//! Unknown keys are ignored and a missing `Option` is `None`, so a later version may add fields.

use serde_json::{Value, json};
use tamada_model::Wall;

use crate::time::{self, ZonedTime};

/// A value with one JSON form.
pub trait Json: Sized {
    fn to_json(&self) -> Value;

    /// `None` if the value has another form.
    fn from_json(value: &Value) -> Option<Self>;
}

/// Declares structs with public fields, and implements [`Json`] for them.
macro_rules! records {
    ($($(#[$doc:meta])* struct $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Debug)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)*
        }

        impl $crate::record::Json for $name {
            fn to_json(&self) -> serde_json::Value {
                let fields = [$((stringify!($field).to_owned(), $crate::record::Json::to_json(&self.$field)),)*];
                serde_json::Value::Object(fields.into_iter().collect())
            }

            fn from_json(value: &serde_json::Value) -> Option<Self> {
                value.as_object()?;
                Some(Self { $($field: $crate::record::Json::from_json(&value[stringify!($field)])?,)* })
            }
        }
    )*};
}
pub(crate) use records;

macro_rules! scalars {
    ($($type:ty: $read:expr,)*) => {$(
        impl Json for $type {
            fn to_json(&self) -> Value {
                json!(self)
            }

            fn from_json(value: &Value) -> Option<Self> {
                $read(value)
            }
        }
    )*};
}

scalars! {
    bool: Value::as_bool,
    u64: Value::as_u64,
    String: |value: &Value| value.as_str().map(str::to_owned),
    Value: |value: &Value| Some(value.clone()),
}

impl Json for Wall {
    fn to_json(&self) -> Value {
        ZonedTime::utc(*self).iso().into()
    }

    fn from_json(value: &Value) -> Option<Self> {
        time::instant(value.as_str()?)
    }
}

impl<T: Json> Json for Option<T> {
    fn to_json(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::to_json)
    }

    fn from_json(value: &Value) -> Option<Self> {
        if value.is_null() { Some(None) } else { T::from_json(value).map(Some) }
    }
}

impl<T: Json> Json for Vec<T> {
    fn to_json(&self) -> Value {
        self.iter().map(T::to_json).collect()
    }

    fn from_json(value: &Value) -> Option<Self> {
        value.as_array()?.iter().map(T::from_json).collect()
    }
}

/// A fact that could not be read is `{"error": "why"}`.
impl<T: Json> Json for Result<T, String> {
    fn to_json(&self) -> Value {
        self.as_ref().map_or_else(|error| json!({ "error": error }), T::to_json)
    }

    fn from_json(value: &Value) -> Option<Self> {
        match value["error"].as_str() {
            Some(error) => Some(Err(error.to_owned())),
            None => T::from_json(value).map(Ok),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    records! {
        struct Sample {
            at: Wall,
            sizes: Result<Vec<u64>, String>,
            note: Option<String>,
        }
    }

    #[test]
    fn records_round_trip_and_tolerate_other_versions() {
        let at = Wall::from_micros(1_700_000_000_123_456);
        for sizes in [Ok(vec![1, 2]), Err("no disk".to_owned())] {
            let sample = Sample { at, sizes, note: None };
            let mut value = sample.to_json();
            assert_eq!(Sample::from_json(&value).as_ref(), Some(&sample));
            value["added"] = 1.into();
            value.as_object_mut().unwrap().remove("note");
            assert_eq!(Sample::from_json(&value), Some(sample));
            value.as_object_mut().unwrap().remove("sizes");
            assert_eq!(Sample::from_json(&value), None);
        }
    }
}
