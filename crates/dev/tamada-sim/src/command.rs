//! The command line, and what each command prints.

use std::io::Write;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};
use tamada_sim::campaign::{Campaign, Totals, detects};
use tamada_sim::mutant::{MUTANTS, Mutant, Mutation, variation};
use tamada_sim::scenario;
use tamada_sim::shrink::shrink;
use tamada_sim::trace::Trace;
use tamada_sim::world::{self, World};
use tamada_sim::{Script, swarm};

fn cli() -> Command {
    let number = |name: &'static str| Arg::new(name).value_parser(value_parser!(u64));
    let option = |name, help: &'static str| number(name).long(name).value_name("N").help(help);
    let seed = number("SEED").required(true);
    let mutant = Arg::new("NAME").value_parser(model_mutant).help("A mutant of the simulator's models");
    let command = |name: &'static str, about: &'static str| Command::new(name).about(about);
    Command::new("tamada-sim").about("Simulates Tamada clusters under random faults").subcommands([
        command("run", "Run many seeds, and list those that violate an invariant").args([
            option("seeds", "Stop after this many seeds"),
            option("first", "The number of the first seed").default_value("1"),
            option("time", "Stop after this many seconds"),
            option("threads", "The number of threads").default_value("1"),
        ]),
        command("replay", "Print the trace of one seed").args([seed.clone(), mutant.clone().long("plant")]),
        command("shrink", "Reduce a failing seed to the fewest and shortest faults")
            .args([seed.clone(), mutant.clone().long("plant")]),
        command("twice", "Check that two runs of a seed give the same trace").arg(&seed),
        command("fingerprints", "Print a hash of each run's actions, to compare two builds")
            .arg(option("seeds", "The number of seeds").default_value("2000")),
        command("scenarios", "Run all fixed scenarios, or those with one number").arg(number("NUMBER")),
        command("plants", "Find a seed that detects each mutant of the simulator's models")
            .args([option("seeds", "How many further seeds to try").default_value("2000"), mutant]),
        command("search", "Run variations of a seed until one violates an invariant (used by make mutants)").args([
            seed,
            option("first", "The first attempt; 0 is the seed itself").default_value("0"),
            option("until", "Stop before this attempt").default_value("4000"),
        ]),
    ])
}

fn model_mutant(name: &str) -> Result<Mutant, &'static str> {
    MUTANTS.iter().find(|mutant| mutant.name == name).copied().ok_or(
        "the simulator's models have no such mutant (`tamada-sim plants` lists them). The mutants of tamada-core are \
         patches in mutants/; run one with `make mutants MUTANT=NAME`",
    )
}

pub fn main() -> ExitCode {
    let matches = cli().get_matches();
    let Some((name, args)) = matches.subcommand() else {
        print!("{}", cli().render_help());
        return ExitCode::SUCCESS;
    };
    let optional = |name| args.get_one::<u64>(name).copied();
    let number = |name| optional(name).expect("the argument is required or has a default");
    world::silence_simulated_panics();
    match name {
        "run" => run(&Campaign {
            first: number("first"),
            seeds: optional("seeds"),
            time: optional("time").map(Duration::from_secs),
            threads: number("threads") as usize,
        }),
        "replay" => replay(swarm::script(number("SEED")), mutation(args)),
        "shrink" => smallest(swarm::script(number("SEED")), mutation(args)),
        "twice" => twice(number("SEED")),
        "fingerprints" => fingerprints(number("seeds")),
        "scenarios" => scenarios(optional("NUMBER")),
        "plants" => mutants(number("seeds"), args.get_one("NAME")),
        "search" => search(number("SEED"), number("first")..number("until")),
        other => unreachable!("clap accepted the unknown command {other}"),
    }
}

fn mutation(args: &ArgMatches) -> Mutation {
    args.get_one("NAME").map_or(Mutation::none(), Mutant::mutation)
}

/// Runs seeds on all threads until the seed or time limit is reached, or too many seeds fail.
fn run(campaign: &Campaign) -> ExitCode {
    let next = AtomicU64::new(campaign.first);
    let stop = AtomicBool::new(false);
    let clock = tamada_sim::campaign::Stopwatch::start();
    let tally = std::thread::scope(|scope| {
        let work = || campaign.work(&next, &stop, &clock);
        let others: Vec<_> = (1..campaign.threads).map(|_| scope.spawn(work)).collect();
        // The main thread works too: a single-threaded process allocates without locks.
        let own = work();
        let others = others.into_iter().map(|thread| thread.join().expect("a worker thread panicked"));
        others.fold(own, Totals::merge)
    });
    println!("{}", tally.summary(clock.elapsed(), campaign.threads.max(1)));
    match tally.failures.first() {
        None => ExitCode::SUCCESS,
        Some(_) => {
            println!("Run `tamada-sim replay SEED` for the trace, and `tamada-sim shrink SEED` for a minimal script.");
            ExitCode::FAILURE
        }
    }
}

fn replay(script: Script, mutation: Mutation) -> ExitCode {
    let outcome = World::new(script, mutation, Trace::on()).run();
    let mut out = std::io::stdout().lock();
    for line in outcome.trace.lines() {
        // The reader has closed the pipe, as `head` does.
        if writeln!(out, "{line}").is_err() {
            break;
        }
    }
    if outcome.violation.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn smallest(script: Script, mutation: Mutation) -> ExitCode {
    match shrink(script, mutation) {
        None => {
            println!("this seed violates no invariant");
            ExitCode::SUCCESS
        }
        Some((script, violation)) => {
            let code = replay(script.clone(), mutation);
            println!("\n{violation}\n\n{script:#?}");
            code
        }
    }
}

fn twice(seed: u64) -> ExitCode {
    let run = || World::new(swarm::script(seed), Mutation::none(), Trace::on()).run().trace.lines().join("\n");
    let (first, second) = (run(), run());
    match first == second {
        true => {
            println!("seed {seed}: both runs gave the same trace of {} bytes", first.len());
            ExitCode::SUCCESS
        }
        false => {
            let line = first.lines().zip(second.lines()).position(|(a, b)| a != b);
            println!("seed {seed}: the traces differ at line {}", line.map_or(0, |line| line + 1));
            ExitCode::FAILURE
        }
    }
}

fn fingerprints(seeds: u64) -> ExitCode {
    for seed in (1..=seeds).map(swarm::seed_for) {
        let outcome = tamada_sim::campaign::run(seed, Mutation::none());
        println!("{seed} {:016x} {} events", outcome.fingerprint, outcome.events);
    }
    ExitCode::SUCCESS
}

fn scenarios(number: Option<u64>) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for scenario in scenario::all().filter(|scenario| number.is_none_or(|number| u64::from(scenario.number) == number))
    {
        let failure = scenario::run(scenario);
        let result = failure.as_ref().map_or("kept".to_owned(), |(_, violation)| format!("BROKEN: {violation}"));
        println!("{:>3}  {}: {result}", scenario.number, scenario.description);
        if let Some((script, _)) = failure {
            code = ExitCode::FAILURE;
            if number.is_some() {
                replay(script, Mutation::none());
            }
        }
    }
    code
}

fn mutants(seeds: u64, only: Option<&Mutant>) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    println!("| {:<26} | {:>5} | violation |", "mutant", "seed");
    for mutant in only.map_or(MUTANTS, std::slice::from_ref) {
        match mutant.seeds(seeds).find_map(|seed| detects(seed, mutant).map(|violation| (seed, violation))) {
            Some((seed, violation)) => println!("| {:<26} | {seed:>5} | {violation} |", mutant.name),
            None => {
                println!("| {:<26} |     — | NOT FOUND within {seeds} seeds |", mutant.name);
                code = ExitCode::FAILURE;
            }
        }
    }
    if only.is_none() {
        eprintln!("The mutants of tamada-core are patches in mutants/; run them with `make mutants`.");
    }
    code
}

/// `scripts/mutants.sh` reads the number of the attempt from the output.
fn search(seed: u64, attempts: Range<u64>) -> ExitCode {
    for attempt in attempts {
        if let Some(violation) = World::new(variation(seed, attempt), Mutation::none(), Trace::Off).run().violation {
            println!("attempt {attempt} of seed {seed}: {violation}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
