//! Reports a test that this machine cannot run.

/// The caller then returns, and the test passes. If `CI` is set it fails instead, because nobody reads the output of
/// a test that passes there.
#[track_caller]
pub fn skip(reason: impl std::fmt::Display) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "this test cannot run, and is not skipped because CI is set: {reason}");
    eprintln!("skipped: {reason}");
}
