//! YAML as people and their editors write it. The expected values are PyYAML's.

use serde_json::{Value, json};
use tamada_config::yaml::{parse, read_text};

#[test]
fn forms_that_pyyaml_reads() {
    let table = [
        ("e:\n  h: [\n    'a:1'\n  ]\n", json!({"e": {"h": ["a:1"]}})),
        ("e:\n  h: [a,\nb]\n", json!({"e": {"h": ["a", "b"]}})),
        ("e:\n  h: {\n  a: 1,\n}\n", json!({"e": {"h": {"a": 1}}})),
        ("t:\n  c: \"one\n  two\"\n", json!({"t": {"c": "one two"}})),
        ("t:\n  c: 'one\ntwo'\n", json!({"t": {"c": "one two"}})),
        ("a: 'x'# comment\nb: [1]# comment\n", json!({"a": "x", "b": [1]})),
        ("a: {b:{c: 1}}\n", json!({"a": {"b": {"c": 1}}})),
        ("a: {b:[1], c:, d:}\n", json!({"a": {"b": [1], "c": null, "d": null}})),
        ("\u{feff}a: 1\n", json!({"a": 1})),
        ("a:\r\n  b: |\r\n    x\r\n    y\r\n", json!({"a": {"b": "x\ny\n"}})),
        ("a: 1\rb: 2\r", json!({"a": 1, "b": 2})),
        ("a: |\n  no line break", json!({"a": "no line break"})),
        ("%YAML 1.1\n---\na: !!str 1\n...\n", json!({"a": "1"})),
    ];
    for (text, expected) in table {
        assert_eq!(parse(text), Ok(expected), "{text:?}");
    }
}

#[test]
fn forms_that_only_yaml_1_2_allows_are_refused_with_their_line() {
    for text in ["a: 1\nb: {listen: :8008}\n", "a: 1\nb: &x.y 1\n", "a: 1\n\t\nb: 2\n", "a: 1\nb: '\u{7f}'\n"] {
        assert_eq!(parse(text).map_err(|error| error.line), Err(2), "{text:?}");
    }
}

#[test]
fn utf_16_with_a_byte_order_mark_is_read() {
    let units = || "\u{feff}name: süß\r\n".encode_utf16();
    let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
    for bytes in [&little, &big] {
        assert_eq!(parse(&read_text(bytes.as_slice()).unwrap()), Ok(json!({"name": "süß"})));
    }
    assert!(read_text(&little[..5]).is_err());
}

#[test]
fn a_nul_byte_does_not_cut_the_file_short() {
    let error = parse("a: 1\n\0\0\0b: 2\n").unwrap_err();
    assert!(error.to_string().starts_with("line 2, column 1: found a NUL byte"), "{error}");
}

#[test]
fn merges_of_merges_do_not_multiply() {
    let mut text = String::from("m0: &m0 {a: 1}\n");
    for level in 1..30 {
        text += &format!("m{level}: &m{level} {{<<: [{}]}}\n", vec![format!("*m{}", level - 1); 10].join(", "));
    }
    let value: Value = parse(&text).unwrap();
    assert_eq!(value["m29"], json!({"a": 1}));
}
