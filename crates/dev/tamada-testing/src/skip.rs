//! Reports a test that this machine cannot run.

/// The caller then returns, and the test passes. If `CI` is set it fails instead, because nobody reads the output of
/// a test that passes there.
#[track_caller]
pub fn skip(reason: impl std::fmt::Display) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "this test cannot run, and is not skipped because CI is set: {reason}");
    eprintln!("skipped: {reason}");
}

/// The directory with `15/bin`, `17/bin` and `18/bin`. Without it, the test is skipped.
pub fn majors() -> Option<String> {
    std::env::var("TAMADA_TEST_MAJORS").inspect_err(|_| skip("TAMADA_TEST_MAJORS is not set; make test sets it")).ok()
}
