//! Parses the query string of a request: `lag=1MB&tag_dc=x`.

use std::collections::BTreeMap;

use tamada_model::units;
use tamada_wire::url::decoded;

/// Of a repeated parameter the first counts, and empty values are ignored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    pub fn parse(text: Option<&str>) -> Self {
        let mut parameters = BTreeMap::new();
        for (key, value) in text.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('=')) {
            if !value.is_empty() {
                parameters.entry(decoded(key)).or_insert_with(|| decoded(value));
            }
        }
        Self(parameters)
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Bytes, with or without a unit; `None` if absent or unparsable.
    pub fn bytes(&self, key: &str) -> Option<i64> {
        units::integer(self.get(key)?, Some("B"))
    }

    /// `tag_<key>=<value>`
    pub fn tags(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|(key, value)| Some((key.strip_prefix("tag_")?, value.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_value_wins_and_empty_values_are_ignored() {
        let query = Query::parse(Some("lag=16MB&lag=1&tag_a=&tag_b=x%20y&tag_b=z&flag&mode=write"));
        assert_eq!(query.bytes("lag"), Some(16 * 1024 * 1024));
        assert_eq!(query.tags().collect::<Vec<_>>(), [("b", "x y")]);
        assert_eq!(query.get("mode"), Some("write"));
        assert_eq!(query.get("flag"), None);
        assert_eq!(Query::parse(Some("lag=many")).bytes("lag"), None);
        assert_eq!(Query::parse(None), Query::default());
    }
}
