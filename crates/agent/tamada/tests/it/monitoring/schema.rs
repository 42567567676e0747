//! Checks a value against the part of JSON Schema that `openapi.yaml` uses.
//!
//! Unlike the standard, it rejects a field that the schema does not list, so that a new field must be described. It
//! panics at a keyword that it does not know.

use serde_json::Value;

/// What `node` refers to, or itself.
pub fn resolved<'a>(root: &'a Value, node: &'a Value) -> &'a Value {
    match node["$ref"].as_str() {
        Some(target) => root.pointer(&target[1..]).unwrap_or_else(|| panic!("{target} does not exist")),
        None => node,
    }
}

/// The error names the place of the first mismatch.
pub fn check(root: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    let schema = resolved(root, schema);
    for (keyword, rule) in schema.as_object().expect("a schema is an object") {
        let options = rule.as_array().map_or(std::slice::from_ref(rule), Vec::as_slice);
        let holds = match keyword.as_str() {
            "type" => options.iter().any(|name| has_type(value, name.as_str().expect("a name"))),
            "enum" => options.contains(value),
            "oneOf" => options.iter().filter(|option| check(root, option, value).is_ok()).count() == 1,
            "required" => options.iter().all(|name| value.get(name.as_str().expect("a name")).is_some()),
            "properties" | "additionalProperties" | "items" | "prefixItems" => true,
            "description" | "examples" | "default" => true,
            unknown => panic!("the keyword {unknown} is not implemented"),
        };
        if !holds {
            return Err(format!("{value} violates {keyword}: {rule}"));
        }
    }
    let part = |schema: Option<&Value>, name: &str, value| match schema {
        Some(Value::Bool(true)) => Ok(()),
        Some(Value::Bool(false)) | None => Err(format!("{name} is not described")),
        Some(schema) => check(root, schema, value).map_err(|error| format!("{name}: {error}")),
    };
    match value {
        _ if schema.get("type").is_none() => Ok(()),
        Value::Object(fields) => fields.iter().try_for_each(|(name, field)| {
            part(schema["properties"].get(name).or(schema.get("additionalProperties")), name, field)
        }),
        Value::Array(items) => items.iter().enumerate().try_for_each(|(index, item)| {
            part(schema["prefixItems"].get(index).or(schema.get("items")), &index.to_string(), item)
        }),
        _ => Ok(()),
    }
}

fn has_type(value: &Value, name: &str) -> bool {
    match name {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        unknown => panic!("{unknown} is not a type"),
    }
}

#[test]
fn wrong_missing_and_undescribed_fields_are_rejected() {
    use serde_json::json;
    let root = json!({"n": {"type": "array", "items": {"type": "integer"}}});
    let schema = json!({"type": "object", "required": ["a"], "properties": {"a": {"$ref": "#/n"}}});
    assert_eq!(check(&root, &schema, &json!({"a": [1]})), Ok(()));
    for value in [json!({"a": ["1"]}), json!({}), json!({"a": [], "b": 1}), json!([])] {
        assert!(check(&root, &schema, &value).is_err(), "{value}");
    }
}
