//! Member names for property tests.

/// Text that has a meaning in a connection string, a configuration file, a list, JSON, a URL or a shell.
const PIECES: [&str; 40] = [
    " ",
    "  ",
    "=",
    " host=",
    " port=1",
    " rack=3",
    "application_name=",
    "'",
    "''",
    "\"",
    "\\",
    "\\n",
    ",",
    "*",
    "#",
    "(",
    ")",
    "$",
    ":",
    ";",
    "@",
    "%",
    "%2F",
    "+",
    "?",
    "&",
    "/",
    "..",
    "{",
    "\n",
    "\t",
    "ö",
    "\u{a0}",
    "😀",
    "any",
    "FIRST",
    "db",
    "DB",
    "7",
    "-",
];

/// Each piece alone, between letters and at the 63-byte limit, and then an endless mixture of pieces that is the same
/// in every run. `step` skips names, for a test that cannot afford them all.
pub fn odd_names(step: usize) -> impl Iterator<Item = String> {
    let mut state = 1_u64;
    let mut below = move |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % limit
    };
    let mixtures = std::iter::repeat_with(move || (0..2 + below(8)).map(|_| PIECES[below(PIECES.len())]).collect());
    let single = PIECES.into_iter().flat_map(|piece| [piece.to_owned(), format!("a{piece}b"), format!("{piece:x>63}")]);
    single.chain(mixtures).step_by(step)
}
