//! Fuzzes every decoder and log recovery. See `corelog_fuzzer`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use corelog_fuzzer::allocation::CountingAllocator;
use corelog_fuzzer::{runner, target_named, targets};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[derive(Parser)]
#[command(about = "Fuzzes every decoder and log recovery")]
struct Arguments {
    /// Total run time, divided among the targets.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Run only this target. May be repeated.
    #[arg(long)]
    target: Vec<String>,
    /// Random seed. Derived from the clock by default.
    #[arg(long)]
    seed: Option<u64>,
    /// List the targets.
    #[arg(long)]
    list: bool,
    /// Run a saved input. Requires exactly one --target.
    #[arg(long, value_name = "FILE")]
    reproduce: Option<PathBuf>,
    /// Write each target's valid samples to a subdirectory, as a seed corpus for other fuzzers.
    #[arg(long, value_name = "DIRECTORY")]
    write_corpus: Option<PathBuf>,
    /// Directory for failing inputs.
    #[arg(long, default_value = "fuzz-failures")]
    failures: PathBuf,
    /// Number of threads, at most 2.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        for target in targets() {
            println!("{}", target.name);
        }
        return ExitCode::SUCCESS;
    }
    let mut selected = Vec::new();
    for name in &arguments.target {
        let Some(target) = target_named(name) else {
            eprintln!("unknown target {name}; use --list to list the targets");
            return ExitCode::from(2);
        };
        selected.push(target);
    }
    if let Some(file) = &arguments.reproduce {
        let [target] = selected.as_slice() else {
            eprintln!("--reproduce requires exactly one --target");
            return ExitCode::from(2);
        };
        return exit_code(runner::reproduce(target, file).map(|passed| u64::from(!passed)));
    }
    if selected.is_empty() {
        selected = targets();
    }
    if let Some(directory) = &arguments.write_corpus {
        return exit_code(runner::write_corpus(&selected, directory).map(|()| 0));
    }
    let from_clock = || {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since_epoch.map_or(0, |since_epoch| since_epoch.as_nanos() as u64)
    };
    let seed = arguments.seed.unwrap_or_else(from_clock);
    println!("seed {seed}");
    exit_code(runner::fuzz(&runner::FuzzConfig {
        targets: selected,
        duration: Duration::from_secs(arguments.seconds),
        seed,
        threads: arguments.threads,
        failures_directory: arguments.failures,
    }))
}

fn exit_code(failures: std::io::Result<u64>) -> ExitCode {
    match failures {
        Ok(0) => ExitCode::SUCCESS,
        Ok(failures) => {
            eprintln!("{failures} failures");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("fuzz: {error}");
            ExitCode::FAILURE
        }
    }
}
