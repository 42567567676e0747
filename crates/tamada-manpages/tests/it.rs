//! Runs the generator, and compares its pages with `tamada --help`.

use std::fs;
use std::process::Command;

#[test]
fn every_command_of_the_usage_has_a_page_and_a_completion() {
    let directory = std::env::temp_dir().join(format!("tamada-manpages-{}", std::process::id()));
    assert!(Command::new(env!("CARGO_BIN_EXE_tamada-manpages")).arg(&directory).status().unwrap().success());
    let read = |file: &str| fs::read_to_string(directory.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    let words = tamada_args::USAGE.lines().filter_map(|line| line.split_once("tamada ")?.1.split(' ').next());
    let commands: Vec<_> = words.filter(|word| word.chars().all(|c| c.is_ascii_lowercase())).collect();
    assert!(commands.contains(&"init"));
    for command in commands {
        assert!(read(&format!("man/man1/tamada-{command}.1")).contains(".SH SYNOPSIS"));
        assert!(read("bash-completion/completions/tamada").contains(&format!("tamada,{command})")), "{command}");
    }
    assert!(read("man/man1/tamadactl-store-add.1").contains("tamadactl store add"));
    assert!(read("zsh/site-functions/_tamadactl").contains("--candidate"));
    fs::remove_dir_all(&directory).unwrap();
}
