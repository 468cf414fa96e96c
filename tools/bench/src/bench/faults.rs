//! `bench faults`: runs the fault matrix and writes its report.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use corelog_cli::dev_security::DevSecurity;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::secret::Secret;
use corelog_cli::signals::stop_on_signal;
use corelog_cli::table::{Cell, Severity, Table, cell, optional_cell};
use corelog_cli::units::{counted, parse_duration};
use corelog_faults::{
    ASSERTIONS, FaultOptions, FaultReport, Login, ROWS, Row, RowResult, Rule, Security,
    SoakOptions, SoakResult, TENANTS,
};

/// The exit code of a soak that is too short for a verdict.
const CODE_INCOMPLETE: u8 = 3;

/// Arguments of `bench faults`.
#[derive(Args, Debug)]
pub struct FaultsArguments {
    /// List the rows, and how each fault is injected.
    #[arg(long, conflicts_with_all = ["rows", "soak"])]
    list: bool,
    /// Run only this row. May be repeated.
    #[arg(long = "row", value_name = "NAME", value_parser = parse_row)]
    rows: Vec<&'static Row>,
    /// Run random rows for this long, such as 1h, while all features are in use. Also checks that
    /// memory and file descriptors stay flat, and exits with 3 if the run is too short for that.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    soak: Option<Duration>,
    /// Selects the rows of a soak and their brokers. Defaults to a random number.
    #[arg(long, requires = "soak")]
    seed: Option<u64>,
    /// The directory for report.md and report.json, and for logs.
    #[arg(long, value_name = "DIRECTORY", default_value = "corelog-faults")]
    report_dir: PathBuf,
    /// A directory on a disk. The brokers use a subdirectory, which is removed afterward. Defaults
    /// to a disk-backed temporary directory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

fn parse_row(name: &str) -> Result<&'static Row, String> {
    let row = ROWS.iter().find(|row| row.name == name);
    row.ok_or_else(|| "no such row; `corelog bench faults --list` lists them".to_owned())
}

/// Runs the command.
pub fn run(arguments: &FaultsArguments, output: &Output) -> Result<(), Failure> {
    if arguments.list {
        return output.list(&ROWS, |rows| {
            let rows = rows.iter().map(|row| [cell(row.name), cell(row.injection)]);
            Table::new(["ROW", "INJECTION"], rows)
        });
    }
    let directory = &arguments.report_dir;
    let io_error = |error: std::io::Error| Failure::io(directory.display(), &error);
    // Fail early if the report cannot be written, because a soak may run for hours.
    fs::create_dir_all(directory).map_err(io_error)?;
    let write = |name: &str, text: String| fs::write(directory.join(name), text).map_err(io_error);
    write("report.md", String::new())?;
    write("report.json", String::new())?;
    let seed = arguments
        .seed
        .map_or_else(|| getrandom::u32().map(u64::from), Ok);
    let seed = seed.map_err(|error| Failure::new(format!("failed to choose a seed: {error}")))?;
    if arguments.soak.is_some() {
        output.note(&format!("soak with --seed {seed}"));
    }
    let options = FaultOptions {
        rows: if arguments.rows.is_empty() {
            ROWS.iter()
                .filter(|row| arguments.soak.is_none() || row.is_repeatable())
                .collect()
        } else {
            arguments.rows.clone()
        },
        soak: arguments
            .soak
            .map(|duration| SoakOptions { duration, seed }),
        data_dir: arguments.data_dir.as_deref(),
        log_directory: directory,
        secure: &|path| {
            secure(path).map_err(|failure| corelog_tools::Error::Failed(failure.message))
        },
        note: &|line| output.note(line),
    };
    let report = corelog_faults::run(&options, &stop_on_signal()?)?;
    let json = serde_json::to_string_pretty(&report)
        .map_err(|error| Failure::new(format!("failed to serialize the report: {error}")))?;
    write("report.json", json + "\n")?;
    write("report.md", markdown(&report))?;
    let printed = output.result(&report, |report| {
        let tables = tables(report)
            .into_iter()
            .map(|(_, table)| format!("{table}\n\n"));
        let path = directory.join("report.md");
        format!(
            "{}{} See {}.",
            tables.collect::<String>(),
            summary(report),
            path.display()
        )
    });
    match report.violations.first() {
        Some(violation) => Err(Failure::new(violation.clone())),
        None if report.is_interrupted => {
            Err(Failure::interrupted("interrupted before the last row"))
        }
        None => match report.soak.and_then(|soak| soak.too_short) {
            Some(reason) => Err(Failure {
                message: format!("{reason}; raise --soak"),
                code: CODE_INCOMPLETE,
                is_unreachable: false,
            }),
            None => printed,
        },
    }
}

fn secure(directory: &Path) -> Result<Security, Failure> {
    let security = DevSecurity::open(directory)?;
    let password = Secret::generate()?;
    let login = |user| {
        let profile = security.profile_of(user, &password);
        Ok::<_, Failure>(Login {
            client: profile.client_settings()?,
            http: profile.admin_settings()?,
            profile: toml::to_string(&profile)
                .map_err(|error| Failure::new(format!("failed to serialize a profile: {error}")))?,
        })
    };
    let users = [login(TENANTS[0])?, login(TENANTS[1])?];
    Ok(Security {
        serve_arguments: security.serve_arguments(),
        operator: security.admin_settings()?,
        password: password.0,
        users,
    })
}

fn summary(report: &FaultReport) -> String {
    let passed = report.rows.iter().filter(|run| run.violations().is_empty());
    let mut text = format!(
        "{} of {} passed, with {}.",
        passed.count(),
        counted(report.rows.len(), "run"),
        counted(report.violations.len(), "violation")
    );
    if report.is_interrupted {
        text += " The run was interrupted.";
    }
    if let Some(soak) = &report.soak {
        text += &format!(" The seed was {}.", soak.seed);
        if let Some(canary) = &soak.canary {
            text += &format!(
                " The canary verified {} messages, and {} records were equal in the mirror at the end.",
                canary.verified, soak.mirrored_records
            );
        }
        if let Some(reason) = &soak.too_short {
            text += &format!(" No verdict on resources: {reason}.");
        }
    }
    text
}

const RULES: &str = "## Rules of attribution

- equal: the metric counts exactly what the clients saw. It may include the stated number of responses that no client received.
- at most: the metric counts only some of the events. For example, a batch that is sent again is a duplicate only if it was stored before.
- at least: the metric also counts the events of other clients.
- cause: the metric counts the cause of the events, and must have increased.
- client counter: the native client counts the events, and the count is not compared with that of the brokers.
";

fn markdown(report: &FaultReport) -> String {
    let machine = &report.machine;
    let mut text = format!(
        "# Fault matrix\n\ncorelog {}, {}, {} CPUs ({}), Linux {}. Three zones with TLS and SASL.\n\n{}\n",
        report.corelog_version,
        report.created_at,
        machine.cpus,
        machine.cpu_model,
        machine.kernel,
        summary(report)
    );
    for violation in &report.violations {
        text += &format!("\n- {violation}\n");
    }
    let faults = by_row(report).into_iter().filter_map(|runs| {
        let last = runs.last()?;
        let evidence = optional_cell(last.evidence.as_ref());
        Some([cell(last.row), cell(last.injection), evidence])
    });
    let faults = Table::new(["ROW", "INJECTION", "EVIDENCE OF THE LAST RUN"], faults);
    for (title, table) in tables(report).into_iter().chain([("Faults", faults)]) {
        text += &format!("\n## {title}\n\n{}", table.to_markdown());
    }
    text + "\n" + RULES
}

/// The results of each row that has run.
fn by_row(report: &FaultReport) -> Vec<Vec<&RowResult>> {
    let runs = |row: &Row| Vec::from_iter(report.rows.iter().filter(|run| run.row == row.name));
    ROWS.iter()
        .map(runs)
        .filter(|results| !results.is_empty())
        .collect()
}

fn verdict(is_passed: bool) -> Cell {
    if is_passed {
        cell("ok").with_severity(Severity::Good)
    } else {
        cell("FAILED").with_severity(Severity::Bad)
    }
}

fn tables(report: &FaultReport) -> Vec<(&'static str, Table)> {
    let rows = by_row(report);
    let mut tables = vec![
        ("Assertions", assertion_table(&rows)),
        ("Attribution", attribution_table(&rows)),
    ];
    if let Some(soak) = &report.soak {
        let counters = soak
            .features
            .iter()
            .map(|(name, count)| [cell(name), cell(count)]);
        tables.push(("Features", Table::new(["METRIC", "INCREASE"], counters)));
        tables.push(("Resources", resource_table(soak)));
    }
    tables
}

fn assertion_table(rows: &[Vec<&RowResult>]) -> Table {
    let lines = rows.iter().map(|runs| {
        let [durable, complete, ordered, fenced, attributed] = ASSERTIONS.map(|name| {
            let verdicts = runs.iter().flat_map(|run| &run.verdicts);
            let mut verdicts = verdicts
                .filter(|verdict| verdict.assertion == name)
                .peekable();
            match verdicts.peek() {
                Some(_) => verdict(verdicts.all(|verdict| verdict.violations.is_empty())),
                None => cell(""),
            }
        });
        [
            cell(runs[0].row),
            cell(runs.len()),
            cell(format!(
                "{:.1}",
                runs.iter().map(|run| run.seconds).sum::<f64>()
            )),
            cell(
                runs.iter()
                    .flat_map(|run| &run.load)
                    .map(|load| load.acknowledged)
                    .sum::<u64>(),
            ),
            verdict(runs.iter().all(|run| run.error.is_none())),
            durable,
            complete,
            ordered,
            fenced,
            attributed,
        ]
    });
    let header = [
        "ROW",
        "RUNS",
        "SECONDS",
        "RECORDS",
        "EXERCISED",
        "DURABLE",
        "COMPLETE",
        "ORDERED",
        "FENCED",
        "ATTRIBUTED",
    ];
    Table::new(header, lines)
}

/// Adds up the attributions of the runs of each row.
fn attribution_table(rows: &[Vec<&RowResult>]) -> Table {
    let mut lines = Vec::new();
    for runs in rows {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for attribution in runs.iter().flat_map(|run| &run.attributions) {
            groups
                .entry((&attribution.event, &attribution.metric))
                .or_default()
                .push(attribution);
        }
        for ((event, metric), group) in groups {
            let rule = group
                .iter()
                .map(|attribution| attribution.rule)
                .reduce(Rule::combine);
            lines.push([
                cell(runs[0].row),
                cell(event),
                cell(
                    group
                        .iter()
                        .map(|attribution| attribution.seen)
                        .sum::<u64>(),
                ),
                cell(
                    group
                        .iter()
                        .map(|attribution| attribution.counted)
                        .sum::<u64>(),
                ),
                optional_cell(metric.as_ref()),
                optional_cell(rule),
                verdict(group.iter().all(|attribution| attribution.holds())),
            ]);
        }
    }
    let header = [
        "ROW",
        "CLIENTS SAW",
        "SEEN",
        "COUNTED",
        "METRIC",
        "RULE",
        "RESULT",
    ];
    Table::new(header, lines)
}

fn resource_table(soak: &SoakResult) -> Table {
    let lines = soak.processes.iter().flat_map(|usage| {
        let trends = [
            ("memory (MB)", &usage.memory_mb),
            ("descriptors", &usage.descriptors),
        ];
        trends.map(|(resource, trend)| {
            let [early, late, limit] =
                [trend.early, trend.late, trend.limit].map(|value| cell(format!("{value:.0}")));
            let result = if usage.is_judged {
                verdict(trend.is_flat())
            } else {
                cell("not judged")
            };
            [
                cell(usage.process),
                cell(resource),
                early,
                late,
                limit,
                result,
            ]
        })
    });
    Table::new(
        ["PROCESS", "RESOURCE", "EARLY", "LATE", "LIMIT", "FLAT"],
        lines,
    )
}
