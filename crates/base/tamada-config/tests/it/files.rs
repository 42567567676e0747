//! Finding and merging configuration files.

use tamada_config::{Environment, Source, load};

use crate::fixture::{TempDir, variables};

#[test]
fn files_of_a_directory_merge_in_name_order() {
    let dir = TempDir::new();
    dir.file("20.yaml", "b: {x: 2, gone: null}\nlist: [2]\n");
    dir.file("10.yml", "a: 1\nb: {x: 1, y: 1, gone: 1}\nlist: [1, 1]\nsame: 10\n");
    dir.file("30.yml", "same: '10'\n");
    dir.file("ignored.txt", "a: [broken");
    std::fs::create_dir(dir.path().join("40.yml")).expect("the directory is new");
    let local = load(Some(dir.path()), Environment::default()).expect("valid YAML");
    let expected = serde_json::json!({"a": 1, "b": {"x": 2, "y": 1}, "list": [2], "same": 10});
    assert_eq!(serde_json::Value::Object(local.document().clone()), expected);
    let place = |path: &str| dir.strip_path(&local.location(path).expect("known").to_string());
    assert_eq!(place("b.y"), "10.yml:2");
    assert_eq!(place("b.x"), "20.yaml:1");
    assert_eq!(place("b.unknown"), "20.yaml:1");
}

#[test]
fn all_broken_files_are_named_at_once() {
    let dir = TempDir::new();
    dir.file("1.yml", "a: [1\n");
    dir.file("2.yml", "- not a mapping\n");
    dir.file("3.yml", "# nothing\n");
    dir.file("4.yml", "fine: 1\n");
    std::fs::write(dir.path().join("5.yml"), b"a: \xff\n").expect("the directory is writable");
    let failure = load(Some(dir.path()), Environment::default()).expect_err("broken");
    let messages = dir.strip_path(&failure.to_string());
    assert_eq!(
        messages,
        "1.yml:2: not valid YAML at column 1: did not find expected ',' or ']' while parsing a flow sequence \
         that starts on line 1\n\
         2.yml:1: invalid config file: the top level must be sections (`key: value`)\n\
         3.yml: invalid config file 3.yml: it is empty\n\
         5.yml: is not UTF-8 text (line 1); save it as UTF-8"
    );
}

#[test]
fn without_a_file_a_variable_is_the_whole_configuration() {
    let environment = variables(&[("PATRONI_CONFIGURATION", "name: x\n"), ("PATRONI_SCOPE", "ignored")]);
    let local = load(Some("/nonexistent/file.yml".as_ref()), environment).expect("valid YAML");
    assert_eq!(local.source(), &Source::Variable);
    assert_eq!(local.document().get("scope"), None);
    assert_eq!(local.location("name").expect("known").to_string(), "PATRONI_CONFIGURATION:1");
    assert!(local.reload().is_none());
}

#[test]
fn single_variables_are_the_last_fallback() {
    let environment = variables(&[("PATRONI_CONFIGURATION", ""), ("PATRONI_SCOPE", "s")]);
    let local = load(None, environment).expect("variables only");
    assert_eq!(local.source(), &Source::Environment);
    assert_eq!(local.document()["scope"], "s");
    assert_eq!(local.location("scope").expect("known").to_string(), "PATRONI_SCOPE");
}

#[test]
fn a_syntax_error_in_a_variable_has_a_line_number() {
    let environment = variables(&[("PATRONI_CONFIGURATION", "a: 1\nb: [\n")]);
    let failure = load(None, environment).expect_err("broken");
    assert!(failure.to_string().starts_with("PATRONI_CONFIGURATION:3: not valid YAML"), "{failure}");
}

#[test]
fn a_reload_reads_the_file_again_under_the_same_variables() {
    let dir = TempDir::new();
    let file = dir.file("a.yml", "name: a\nscope: file\n");
    let local = load(Some(&file), variables(&[("PATRONI_SCOPE", "variable")])).expect("valid YAML");
    let again = local.reload().expect("a file").expect("valid YAML");
    assert!(local.has_same_content(&again));
    dir.file("a.yml", "# a line more\nname: a\n");
    let moved = local.reload().expect("a file").expect("valid YAML");
    assert!(local.has_same_content(&moved), "lines do not matter");
    dir.file("a.yml", "name: b\n");
    let changed = local.reload().expect("a file").expect("valid YAML");
    assert!(!local.has_same_content(&changed));
    assert_eq!(changed.document()["scope"], "variable");
}

#[test]
fn the_configuration_prints_as_sorted_yaml() {
    let dir = TempDir::new();
    let file = dir.file("a.yml", "scope: s\nb: [x, 'on']\n");
    let local = load(Some(&file), variables(&[("PATRONI_NAME", "n")])).expect("valid YAML");
    assert_eq!(local.to_yaml(), "b:\n- x\n- 'on'\nname: n\nscope: s\n");
}
