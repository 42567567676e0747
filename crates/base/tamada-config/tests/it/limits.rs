//! Input beyond the stated limits is refused, from every source, and large real files are read.

use tamada_config::yaml::{Limit, Problem, parse, read_text};
use tamada_config::{Environment, load};

use crate::fixture::{TempDir, variables};

fn exceeded(text: &str) -> Limit {
    match parse(text).expect_err("beyond a limit").problem {
        Problem::Limit(limit) => limit,
        other => panic!("{other}"),
    }
}

/// A list of about 10^levels values.
fn aliases(levels: usize) -> String {
    let level = |at: usize| format!("&a{at} [{}]", vec![format!("*a{}", at - 1); 10].join(","));
    format!("[&a0 x, {}]", (1..=levels).map(level).collect::<Vec<_>>().join(", "))
}

#[test]
fn each_way_to_grow_meets_a_limit() {
    assert_eq!(exceeded(&"#".repeat(5 << 20)), Limit::Size);
    assert_eq!(exceeded(&"[".repeat(1 << 20)), Limit::Depth);
    assert_eq!(exceeded(&"- ".repeat(1 << 20)), Limit::Depth);
    let chain: String = (1..100).map(|at| format!("- &a{at} [*a{}]\n", at - 1)).collect();
    assert_eq!(exceeded(&format!("- &a0 x\n{chain}")), Limit::Depth, "nesting through aliases");
    assert_eq!(exceeded(&aliases(9)), Limit::Values);
    let keys: String = (0..1000).map(|at| format!("k{at}: 1, ")).collect();
    assert_eq!(exceeded(&format!("a: &a {{{keys}}}\nb: {{<<: [{}]}}", "*a,".repeat(1000))), Limit::Values);
    assert_eq!(exceeded(&"%TAG !a! x\n".repeat(1000)), Limit::TagDirectives);
    let long = "x".repeat(100_000);
    assert_eq!(exceeded(&format!("[&a {long}, {}]", "*a,".repeat(1000))), Limit::ExpandedSize);
    assert_eq!(exceeded(&format!("? {long}\n: [{}]", "1,".repeat(1000))), Limit::ExpandedSize, "a long path");
}

#[test]
fn endless_input_is_not_read_to_its_end() {
    let error = read_text(std::io::repeat(b' ')).unwrap_err();
    assert_eq!(error.to_string(), "the configuration is larger than the limit of 4 MB");
}

#[test]
fn ten_thousand_lines_of_pg_hba_are_read() {
    let text = format!("pg_hba:\n{}", "- host database user 10.0.0.1/32 scram-sha-256\n".repeat(10_000));
    assert_eq!(parse(&text).unwrap()["pg_hba"].as_array().map(Vec::len), Some(10_000));
}

#[test]
fn the_files_of_a_directory_share_the_limits() {
    let directory = TempDir::new();
    for at in 0..20 {
        directory.file(&format!("{at:02}.yml"), &format!("k{at}: {}", aliases(4)));
    }
    let failure = load(Some(directory.path()), Environment::default()).unwrap_err();
    assert_eq!(failure.errors.len(), 1, "{failure}");
    assert!(failure.to_string().contains("too many values: the limit is 100000"), "{failure}");
}

#[test]
fn variables_have_the_same_limits() {
    for (name, text) in [("PATRONI_ETCD3_HOSTS", aliases(9)), ("PATRONI_CONFIGURATION", format!("a: {}", aliases(9)))] {
        let failure = load(None, variables(&[(name, &text)])).unwrap_err().to_string();
        assert!(failure.starts_with(name) && failure.contains("too many values"), "{failure}");
    }
}

#[test]
fn the_name_of_a_variable_cannot_nest_sections() {
    let name = format!("PATRONI_{}A_HOST", "A.".repeat(60_000));
    let local = load(None, variables(&[(&name, "h")])).unwrap();
    assert!(local.document().is_empty() && local.warnings()[0].contains("unknown variable"));
}
