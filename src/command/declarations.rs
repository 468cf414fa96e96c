//! `export` and `apply`: the configuration of a cluster as files (`docs/declarations.md`).
//!
//! Files and clusters are both read into [`model::Declarations`]. An apply [parses](parse) and [validates](validate) the
//! files, [reads](read) the cluster, derives a [plan], checks it for [conflicts], has the brokers [preview] it, and only
//! then sends its [requests]. It keeps no state, so an interrupted run is simply repeated.

pub mod apply;
mod conflicts;
pub mod format;
pub mod model;
mod parallel;
mod parse;
mod passwords;
pub mod plan;
mod preview;
mod read;
pub mod requests;
#[cfg(test)]
mod tests;
pub mod validate;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use corelog_engine::tenant::ResourceType;
use serde_json::json;

use self::apply::{Plan, Snapshot};
use self::model::{Declarations, Entry, Item, Object, Part, Password};
use self::plan::{Action, Step};
use self::requests::Session;
use super::confirmation::Confirmation;
use super::http_client::ConnectionArguments;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::secret::PrivateFile;
use crate::units::counted;

/// The exit code of `apply --check` if the cluster differs from the files.
const CODE_DRIFT: u8 = 3;

/// The most losses or objects that one message names.
const NAMED_MAX: usize = 5;

/// Arguments of `export`.
#[derive(Args, Debug)]
pub struct ExportArguments {
    /// The file to write. Defaults to standard output.
    file: Option<PathBuf>,
    /// Export only this tenant. By default, an operator exports the whole cluster, and another user its own tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// Omit these parts, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART")]
    skip: Vec<Part>,
    /// Include the hashes of the passwords, for a backup or a mirror's target. Only the owner can read the file. Needs an operator.
    #[arg(long, requires = "file")]
    password_hashes: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `apply`.
#[derive(Args, Debug)]
pub struct ApplyArguments {
    /// TOML files, directories that contain them, or - for standard input.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Like --dry-run, but exit with 3 if the plan has a change, or --prune would delete something.
    #[arg(long, conflicts_with = "dry_run")]
    check: bool,
    /// Also delete what is missing in the lists that the files have. Asks first.
    #[arg(long)]
    prune: bool,
    /// Refuse files that declare anything outside this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// Ignore these parts of the files, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART")]
    skip: Vec<Part>,
    /// The directory that has the password files, in a subdirectory for each tenant. Defaults to `passwords` beside the declaring file.
    #[arg(long, value_name = "DIR")]
    password_dir: Option<PathBuf>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs `export`.
pub fn export(arguments: &ExportArguments, output: &Output) -> Result<(), Failure> {
    let file = arguments.file.as_deref().filter(|path| *path != "-");
    if arguments.password_hashes && !file.is_some_and(is_replaceable) {
        return Err(Failure::usage(
            "password hashes are written only to a regular file; name one that is neither a link nor a device",
        ));
    }
    let session = Session::open(arguments.connection.discover()?)?;
    let live = read_exported(&session, arguments)?;
    let text = format::format(&live);
    let Some(path) = file else {
        return output.result(&json!({ "declarations": text }), |_| {
            text.trim_end().to_owned()
        });
    };
    if arguments.password_hashes {
        PrivateFile::stage(path, &text)?.commit()?;
    } else {
        let failure = |error| Failure::io(format!("failed to write {}", path.display()), &error);
        fs::write(path, &text).map_err(failure)?;
    }
    let (file, objects) = (path.display().to_string(), live.entries.len());
    output.result(&json!({ "file": file, "objects": objects }), |_| {
        format!("exported {} to {file}", counted(objects, "object"))
    })
}

/// Whether a [`PrivateFile`] may take the place of `path`.
pub fn is_replaceable(path: &Path) -> bool {
    !path.symlink_metadata().is_ok_and(|file| !file.is_file())
}

fn read_exported(session: &Session, arguments: &ExportArguments) -> Result<Declarations, Failure> {
    let Session { brokers, caller } = session;
    let wants = |part| !arguments.skip.contains(&part);
    let own = (!session.is_operator()).then_some(&caller.tenant);
    let only = arguments.tenant.as_ref().or(own);
    let mut live = Declarations::default();
    live.add(&caller.tenant, Item::Tenant, Entry::default());
    if only.is_none() && wants(Part::Cluster) {
        read::cluster(brokers, &mut live)?;
    }
    if session.is_operator() || wants(Part::Tenants) {
        read::tenants(brokers, &mut live)?;
    }
    let tenants = live.tenants();
    let tenants = Vec::from_iter(tenants.filter(|name| only.is_none_or(|only| only == name)));
    if let (Some(name), []) = (only, &tenants[..]) {
        return Err(Failure::new(format!(
            "tenant {name} does not exist, or only an operator can export it; see `corelog tenant list`"
        )));
    }
    let mut lists = BTreeSet::new();
    for part in Part::LISTS.into_iter().filter(|part| wants(*part)) {
        lists.extend(tenants.iter().map(|&tenant| (tenant.to_owned(), part)));
    }
    read::lists(brokers, lists, &mut live)?;
    live.entries.retain(|object, entry| match object {
        Object::InTenant(tenant, _) if only.is_some_and(|only| only != tenant) => false,
        Object::InTenant(_, Item::Tenant) if !wants(Part::Tenants) => {
            entry.properties.clear();
            true
        }
        Object::InTenant(_, item) => wants(item.part()),
        Object::Settings | Object::Broker(_) | Object::QuotaRule(_) => true,
    });
    if let Some((topic, _)) = live.entries.iter().find(|(_, entry)| entry.is_unreadable) {
        return Err(Failure::new(format!(
            "reading the settings of {topic} needs DescribeConfigs; get that permission, or pass --skip topics"
        )));
    }
    if arguments.password_hashes {
        read::hashes(brokers, &mut live)?;
    }
    Ok(live)
}

/// Runs `apply`.
pub fn apply(arguments: &ApplyArguments, output: &Output) -> Result<(), Failure> {
    let options = parse::Options {
        skipped: &arguments.skip,
        password_directory: arguments.password_dir.as_deref(),
    };
    let mut declared = parse::read_files(&arguments.files, options)?;
    // An empty file is more likely the output of a failed command than a wish.
    if declared.entries.is_empty() && !declared.covers_cluster && arguments.skip.is_empty() {
        return Err(Failure::usage(
            "the files declare nothing; `corelog export` shows their format",
        ));
    }
    validate::validate(&mut declared)?;
    if let Some(tenant) = &arguments.tenant {
        let reason = format!("--tenant allows only tenant {tenant}");
        apply::confine(&declared, tenant, &reason)?;
    }
    let session = Session::open(arguments.connection.discover()?)?;
    let snapshot = Snapshot::read(&session, &declared)?;
    let plan = snapshot.plan(&session, &declared, arguments.prune)?;
    // A closed pipe must neither prevent the changes nor turn a difference into exit code 0.
    if let Err(failure) = plan.steps.iter().try_for_each(|step| print(step, *output))
        && !failure.is_broken_pipe()
    {
        return Err(failure);
    }
    for note in notes(&plan, &declared, &snapshot.live) {
        output.note(&note);
    }
    let count = plan.steps.len();
    let changes = counted(count, "change");
    let differences = count + plan.undeclared.len();
    if differences == 0 {
        output.note("no changes");
        return Ok(());
    } else if arguments.check {
        let objects = counted(differences, "object");
        return Err(Failure {
            code: CODE_DRIFT,
            ..Failure::new(format!("the files differ from the cluster in {objects}"))
        });
    } else if count == 0 {
        output.note("no changes without --prune");
        return Ok(());
    } else if arguments.dry_run {
        output.note(&format!("dry run: {changes} planned, and none applied"));
        return Ok(());
    }
    let confirmation = &arguments.confirmation;
    confirmation.ask(|| Ok(question(&plan.steps, confirmation)))?;
    let progress = output.progress(Some(count as u64), Unit::Steps);
    let confirm_more = |steps: &[Step<'_>]| {
        progress.suspend(|| {
            for warning in steps
                .iter()
                .filter_map(|step| step.preview.warning.as_ref())
            {
                output.note(&format!("warning: {warning}"));
            }
            confirmation.ask(|| Ok(question(steps, confirmation)))
        })
    };
    let performed = plan.perform(&session, confirm_more, |steps| {
        progress.inc(steps.len() as u64)
    });
    let done = progress.position();
    progress.finish_and_clear();
    performed.map_err(|failure| Failure {
        message: format!("{}\napplied {done} of {changes}", failure.message),
        ..failure
    })?;
    output.note(&format!("applied {changes}"));
    Ok(())
}

fn print(step: &Step<'_>, output: Output) -> Result<(), Failure> {
    let object = json!({
        "action": step.action,
        "object": step.object.to_string(),
        "changes": step.changes,
        "warning": step.preview.warning,
    });
    output.result(&object, |_| {
        Vec::from_iter(step.lines().iter().map(|line| escape(line).to_string())).join("\n")
    })
}

/// What a plan does that its author may not expect.
fn notes(plan: &Plan<'_>, declared: &Declarations, live: &Declarations) -> Vec<String> {
    let mut notes = Vec::new();
    let mut without_login = 0_usize;
    for step in plan
        .steps
        .iter()
        .filter(|step| step.action == Action::Create)
    {
        match step.object {
            Object::InTenant(_, Item::User(_)) => {
                without_login += usize::from(matches!(step.entry.password, Password::Unspecified));
            }
            // Brokers accept it, as Kafka does, so an export can have one.
            Object::InTenant(_, Item::Acl(acl))
                if acl.resource_type == ResourceType::Topic
                    && acl.resource.len() > 1
                    && acl.resource.contains(['*', '/']) =>
            {
                notes.push(format!(
                    "warning: {}{} matches no topic; write a name without its tenant, or a prefix without * and prefixed = true",
                    step.entry.origin, acl.resource
                ));
            }
            _ => {}
        }
    }
    notes.dedup();
    let declared_in_cluster = declared
        .entries
        .keys()
        .filter_map(|object| live.entries.get(object));
    let mirrors = declared_in_cluster.filter(|entry| plan::is_mirror(entry));
    for (count, noun, text) in [
        (
            without_login,
            "new user",
            "warning: the files have no password for",
        ),
        (
            mirrors.count(),
            "topic",
            "corelog mirror manages, and apply ignores,",
        ),
    ] {
        notes.extend((count > 0).then(|| format!("{text} {}", counted(count, noun))));
    }
    if !plan.undeclared.is_empty() {
        let count = counted(plan.undeclared.len(), "undeclared object");
        let names = abridged(plan.undeclared.iter().map(ToString::to_string).collect());
        notes.push(format!(
            "--prune would delete {count}: {}",
            names.join("; ")
        ));
    }
    notes
}

fn abridged(mut clauses: Vec<String>) -> Vec<String> {
    let more = clauses.split_off(clauses.len().min(NAMED_MAX)).len();
    clauses.extend((more > 0).then(|| format!("and {more} more")));
    clauses
}

/// Says what would be lost, if anything.
fn question(steps: &[Step<'_>], confirmation: &Confirmation) -> Option<String> {
    let deletions = steps.iter().filter(|step| step.action == Action::Delete);
    let deletions = deletions.count();
    // The last step is the one that may lock the caller out.
    let previews = steps.iter().rev().map(|step| &step.preview);
    let losses = previews
        .filter(|preview| confirmation.must_confirm(preview))
        .filter_map(|preview| preview.warning.clone());
    let mut clauses = abridged(losses.collect());
    if deletions > 0 {
        clauses.insert(
            0,
            format!("the plan deletes {}", counted(deletions, "object")),
        );
    }
    (!clauses.is_empty()).then(|| clauses.join("; "))
}
