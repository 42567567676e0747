//! Connects a target of `tamada-fuzz` to libFuzzer.

use std::path::PathBuf;
use std::{env, fs};

/// The target has the name of the program.
#[macro_export]
macro_rules! target {
    () => {
        libfuzzer_sys::fuzz_target!(init: fuzz::seed_corpus(env!("CARGO_BIN_NAME")), |input: &[u8]| {
            tamada_fuzz::target(env!("CARGO_BIN_NAME")).run(input)
        });
    };
}

/// Writes the examples into the corpus, which is libFuzzer's first argument unless it replays a file.
pub fn seed_corpus(name: &str) {
    let first = env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let Some(corpus) = first.map(PathBuf::from).filter(|path| path.is_dir()) else { return };
    for (number, example) in (tamada_fuzz::target(name).examples)().iter().enumerate() {
        fs::write(corpus.join(format!("example-{number}")), example).expect("the corpus is writable");
    }
}
