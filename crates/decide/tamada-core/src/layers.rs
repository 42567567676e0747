//! Tests that each layer of this crate imports only from itself and the layers below it.

#![expect(clippy::disallowed_methods, reason = "this test reads the source files")]

use std::fs;
use std::path::Path;

/// From the bottom to the top.
const LAYERS: [&str; 3] = ["types", "rules", "situations"];

/// The lines of `source` with a `crate::` path that does not lead into one of the `allowed` modules. That includes
/// the re-exports at the crate's root, which would hide the layer that an item comes from.
fn forbidden_lines<'s>(source: &'s str, allowed: &[&str]) -> Vec<&'s str> {
    let is_allowed = |path: &str| allowed.iter().any(|module| path.starts_with(&format!("{module}::")));
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.filter(|line| !line.split("crate::").skip(1).all(is_allowed)).collect()
}

fn check_folder(folder: &Path, allowed: &[&str]) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            check_folder(&path, allowed);
        } else {
            let source = fs::read_to_string(&path).unwrap();
            assert_eq!(forbidden_lines(&source, allowed), [""; 0], "{} may only use {allowed:?}", path.display());
        }
    }
}

#[test]
fn imports_point_downward() {
    // The test fixtures are available to every layer's tests.
    let mut allowed = vec!["cases"];
    for layer in LAYERS {
        allowed.push(layer);
        check_folder(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(layer), &allowed);
    }
}

#[test]
fn upward_and_root_imports_are_found() {
    let source = "use crate::types::view::View;\nuse crate::rules::race;\n// crate::agent\nuse crate::{Agent, View};";
    assert_eq!(forbidden_lines(source, &["types"]), ["use crate::rules::race;", "use crate::{Agent, View};"]);
}
