//! `--accept`: the harms that the operator has named, and the refusal of any other.

use tamada_model::{HarmName, shell_word};

use crate::cli::{ACCEPT, Args};
use crate::context::Context;

const SECRET_MARKS: [&str; 5] = ["pass", "secret", "token", "key", "@"];

pub fn accepted(args: &Args) -> Vec<HarmName> {
    args.texts(ACCEPT).iter().filter_map(|text| HarmName::parse(text)).collect()
}

/// The hint of a refusal: the command line as it was given, with these harms accepted. `patronictl` has no such option.
pub fn hint(ctx: &Context, harms: impl IntoIterator<Item = HarmName>) -> Option<String> {
    if ctx.is_patronictl() {
        return None;
    }
    let option = format!("--{ACCEPT} {}", HarmName::list(harms)?);
    // A script's log gets the hint, so a setting or a URL that may hold a secret is not repeated.
    if ctx.words.iter().any(|word| SECRET_MARKS.iter().any(|mark| word.to_lowercase().contains(mark))) {
        return Some(format!("to accept that, add: {option}"));
    }
    let mut words = Vec::from_iter(ctx.words.iter().map(|word| shell_word(word)));
    let end_of_options = words.iter().rposition(|word| word == "--").unwrap_or(words.len());
    words.insert(end_of_options, option.into());
    Some(format!("to accept that, run: {} {}", ctx.prog, words.join(" ")))
}
