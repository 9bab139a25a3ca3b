//! The `chaos` command: lists and runs fault-injection scenarios, and checks which faults this
//! machine supports.

use std::io::{Write as _, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorumlog_chaos::doctor::Facility;
use quorumlog_chaos::file_checks;
use quorumlog_chaos::scenario::{
    self, Coverage, Record, RunError, Runner, Scenario, Verdict, exit_status,
};
use quorumlog_drills::cluster::{exec_on_interruption, remove_leftovers};

#[derive(Parser, Debug)]
#[command(
    name = "chaos",
    version,
    about = "Injects faults into a group of real quorumlog processes and checks its guarantees",
    after_help = "Exit status: 0 all runs valid, 1 a guarantee was violated, 2 a run was \
                  inconclusive (INVALID), 3 all scenarios were skipped, 130 interrupted."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Check which faults this machine supports
    Doctor,
    /// List the scenarios with their fault catalogue ids and checked property
    List,
    /// Run scenarios by name
    Run {
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Check a finished run again from its directory (history.jsonl, options.json, node data)
    Check { dir: PathBuf },
    /// Thaw and remove the disks, processes, namespaces and cgroups of killed runs
    Clean {
        /// Exit status after a successful cleanup
        #[arg(long, hide = true, default_value_t = 0)]
        status: u8,
    },
}

#[derive(clap::Args, Debug)]
struct RunOptions {
    /// Seed of the first run; it increases by one for each further run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of runs per scenario
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Path of the server binary [default: quorumlog in the directory of this binary]
    #[arg(long)]
    server: Option<PathBuf>,
    /// Output directory [default: quorumlog-chaos in the temporary directory]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Allow only these comma-separated scenarios to be skipped ("" for none)
    #[arg(long, value_delimiter = ',')]
    allow_skip: Option<Vec<String>>,
    /// Keep the history, the logs and the data of valid runs too
    #[arg(long)]
    keep: bool,
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Doctor => clean_up_at_signals().map(|()| doctor()),
        Command::Clean { status } => clean_up().map(|()| status),
        Command::List => Ok(list()),
        Command::Run { names, options } => by_names(&names).and_then(|all| run(&all, &options)),
        Command::Check { dir } => return check(&dir),
    };
    match outcome {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

fn doctor() -> u8 {
    for facility in Facility::all() {
        let (name, gives) = (facility.name(), facility.gives());
        match facility.probe() {
            Ok(()) => println!("OK  {name:<14} {gives}"),
            Err(missing) => {
                println!("NO  {name:<14} {gives}");
                println!("    {:<14} {}", "", missing.why);
                println!("    {:<14} to enable it: {}", "", missing.remedy);
            }
        }
    }
    0
}

fn check(dir: &Path) -> ExitCode {
    match file_checks::run_dir(dir) {
        Ok(report) => {
            print!("{report}");
            ExitCode::from(report.verdict().exit_code())
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

fn list() -> u8 {
    for scenario in scenario::all() {
        let (name, rows) = (scenario.name, scenario.rows.join(" "));
        println!("{name:<28} {rows:<10} {}", scenario.about);
    }
    0
}

fn by_names(names: &[String]) -> Result<Vec<Scenario>, RunError> {
    let found = |name: &String| {
        scenario::find(name).ok_or_else(|| RunError::NoScenario { name: name.clone() })
    };
    names.iter().map(found).collect()
}

fn clean_up() -> Result<(), RunError> {
    let leftovers = remove_leftovers()?;
    if !leftovers.is_empty() {
        // Ctrl-C also ends the reader of a pipe.
        let _closed = writeln!(
            stdout(),
            "removed leftovers of ended runs: {}",
            leftovers.join(" ")
        );
    }
    Ok(())
}

fn clean_up_at_signals() -> Result<(), RunError> {
    // A second Ctrl-C must end neither the cleaner nor its `umount`.
    let script = r#"trap "" INT TERM HUP; exec "$0" clean --status 130"#;
    let mut cleaner = std::process::Command::new("sh");
    cleaner.args(["-c", script]).arg(std::env::current_exe()?);
    Ok(exec_on_interruption(cleaner)?)
}

fn run(scenarios: &[Scenario], options: &RunOptions) -> Result<u8, RunError> {
    clean_up()?;
    clean_up_at_signals()?;
    let server = match &options.server {
        Some(server) => server.clone(),
        None => std::env::current_exe()?.with_file_name("quorumlog"),
    };
    let out = match &options.out {
        Some(out) => out.clone(),
        None => std::env::temp_dir().join("quorumlog-chaos"),
    };
    let mut runner = Runner::new(server, out, options.allow_skip.clone());
    runner.keeps_valid_runs = options.keep;
    let mut records = Vec::new();
    for scenario in scenarios {
        for seed in options.seed..options.seed + options.runs {
            let record = runner.run(scenario, seed)?;
            print(&record);
            records.push(record);
        }
    }
    let verdicts: Vec<Verdict> = records.iter().map(|record| record.verdict).collect();
    summary(&verdicts);
    coverage(&records);
    Ok(exit_status(&verdicts))
}

fn print(record: &Record) {
    let (name, seed, seconds) = (&record.scenario, record.seed, record.seconds);
    println!("{:<8} {name} seed {seed} ({seconds:.1} s)", record.verdict);
    if record.verdict == Verdict::Skipped {
        println!("         {}", record.reason);
        return;
    }
    let c = &record.coverage;
    println!(
        "         {} acknowledged, {} refused, {} unknown ({} found), {} leader changes, {} \
         truncations, faults {:?}",
        c.acknowledged,
        c.refused,
        c.unknown,
        c.unknown_found,
        c.leader_changes,
        c.truncations,
        c.faults
    );
    for (fault, times) in &record.rto_ms {
        println!("         write recovery after {fault}: {times:?} ms");
    }
    for (name, values) in &record.figures {
        println!("         {name}: {values:?}");
    }
    if record.verdict != Verdict::Held {
        println!("         {}", record.reason);
        for violation in &record.violations {
            println!("         - {violation}");
        }
        println!("         files: {}", record.dir.display());
    }
}

fn summary(verdicts: &[Verdict]) {
    let count = |verdict| verdicts.iter().filter(|each| **each == verdict).count();
    println!(
        "{} runs: {} valid, {} violated, {} invalid, {} skipped",
        verdicts.len(),
        count(Verdict::Held),
        count(Verdict::Broken),
        count(Verdict::Unjudged),
        count(Verdict::Skipped)
    );
}

/// Prints the coverage counts, summed over all runs.
fn coverage(records: &[Record]) {
    let sum = |count: fn(&Coverage) -> usize| -> usize {
        records.iter().map(|record| count(&record.coverage)).sum()
    };
    println!(
        "coverage: {} faults, {} leader changes, {} truncations, {} acknowledged, {} refused, {} \
         unknown",
        sum(|c| c.faults.values().sum()),
        sum(|c| c.leader_changes),
        sum(|c| c.truncations),
        sum(|c| c.acknowledged),
        sum(|c| c.refused),
        sum(|c| c.unknown)
    );
}
