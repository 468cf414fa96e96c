//! The topics and ACLs of the source as declarations, which `check` writes to a file or applies to the target.

use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, NewTopic};
use corelog_client::wire::{AclCreation, CreateAclsRequest};
use corelog_engine::tenant::DEFAULT_TENANT;

use super::commands::Commands;
use super::{Level, Migration, Report};
use crate::command::declarations::apply::{Snapshot, requests};
use crate::command::declarations::format::format;
use crate::command::declarations::model::{Declarations, Entry, Item, Object, PARTITIONS};
use crate::command::declarations::plan::{self, Step};
use crate::command::declarations::requests::{Session, creation};
use crate::command::declarations::validate::validate;
use crate::command::http_client::admin_client;
use crate::failure::Failure;
use crate::units::counted;

/// The objects of the source that the target accepts.
#[derive(Default)]
pub struct Export {
    /// Those that the target has, as it has them.
    pub present: Vec<(Item, Entry)>,
    pub missing: Vec<(Item, Entry)>,
}

fn declare<'a>(tenant: &str, objects: impl IntoIterator<Item = &'a (Item, Entry)>) -> Declarations {
    let mut declared = Declarations::default();
    for (item, entry) in objects {
        declared.lists.insert((tenant.to_owned(), item.part()));
        declared.add(tenant, item.clone(), entry.clone());
    }
    declared
}

/// The subject of a finding about an object, and a description of the object.
fn describe(item: &Item, entry: &Entry) -> (String, String) {
    match item {
        Item::Acl(acl) => (format!("ACL User:{}", acl.user), acl.to_string()),
        Item::Topic(name) => {
            let mut parts =
                Vec::from_iter(entry.partitions().map(|count| counted(count, "partition")));
            let settings = entry
                .properties
                .iter()
                .filter(|(name, _)| *name != PARTITIONS);
            parts.extend(settings.map(|(name, property)| format!("{name}={}", property.value)));
            (
                format!("topic {name}"),
                format!("with {}", parts.join(", ")),
            )
        }
        _ => unreachable!("only topics and ACLs are exported"),
    }
}

fn report_created(steps: &[Step<'_>], report: &mut Report) {
    for step in steps {
        if let Object::InTenant(_, item) = step.object {
            let (subject, description) = describe(item, step.entry);
            report.add(Level::Info, &subject, format!("created {description}"));
        }
    }
}

/// `None` if the target is Apache Kafka.
async fn open_session(migration: &Migration) -> Result<Option<Session>, Failure> {
    match migration.commands {
        Commands::Kafka { .. } => Ok(None),
        Commands::Corelog { .. } => {
            Session::open(admin_client(&migration.target.bootstrap).await?).map(Some)
        }
    }
}

impl Export {
    /// Writes a file for `corelog apply`.
    pub async fn write(&self, migration: &mut Migration, path: &Path) -> Result<(), Failure> {
        let session = open_session(migration).await?;
        let tenant = session
            .as_ref()
            .map_or(DEFAULT_TENANT, |session| &session.caller.tenant);
        let text = format(&declare(tenant, self.present.iter().chain(&self.missing)));
        let file = path.display();
        fs::write(path, text)
            .map_err(|error| Failure::io(format!("failed to write {file}"), &error))?;
        let detail = format!("wrote the topics and ACLs that the target accepts to {file}");
        migration.report.add(Level::Info, "declarations", detail);
        Ok(())
    }

    pub fn report_missing(&self, report: &mut Report) {
        for (item, entry) in &self.missing {
            let (subject, description) = describe(item, entry);
            let detail = match item {
                Item::Topic(_) => {
                    format!("missing in the target; --create creates it {description}")
                }
                _ => format!("{description} is missing in the target; --create creates it"),
            };
            report.add(Level::Error, &subject, detail);
        }
    }

    /// Applies the missing objects to the target.
    pub async fn create_missing(&self, migration: &mut Migration) -> Result<(), Failure> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let Some(session) = open_session(migration).await? else {
            return self.create_in_kafka(migration).await;
        };
        let mut declared = declare(&session.caller.tenant, &self.missing);
        validate(&mut declared)?;
        let snapshot = Snapshot::read(&session, &declared)?;
        // Somebody else may have created one since the comparison.
        let live = &snapshot.live.entries;
        declared
            .entries
            .retain(|object, _| !live.contains_key(object));
        let report = Mutex::new(&mut migration.report);
        let plan = snapshot.plan(&session, &declared, false)?;
        // The plan only creates objects, so it gives up nothing.
        let confirm = |_: &[Step<'_>]| Ok(());
        plan.perform(&session, confirm, |steps| {
            report_created(
                steps,
                &mut report.lock().unwrap_or_else(PoisonError::into_inner),
            );
        })
    }

    /// On the way back, the target lacks the HTTP API, so the steps of the plan are sent as Kafka requests.
    async fn create_in_kafka(&self, migration: &mut Migration) -> Result<(), Failure> {
        let declared = declare(DEFAULT_TENANT, &self.missing);
        let mut live = Declarations::default();
        live.add(DEFAULT_TENANT, Item::Tenant, Entry::default());
        let mut steps = plan::changes(&declared, &live);
        steps.sort_by_key(|step| step.stage(""));
        for stage in steps.chunk_by(|a, b| a.stage("") == b.stage("")) {
            for steps in requests(stage) {
                send_to_kafka(&mut migration.target.client, steps).await?;
                report_created(steps, &mut migration.report);
            }
        }
        Ok(())
    }
}

async fn send_to_kafka(client: &mut Client, steps: &[Step<'_>]) -> Result<(), ClientError> {
    let mut creations = Vec::new();
    for step in steps {
        match step.object {
            Object::InTenant(_, Item::Topic(name)) => {
                let partitions = step.new_value(PARTITIONS).unwrap_or(-1);
                let mut topic = NewTopic::new(name, partitions);
                topic.configs.extend(creation(name.clone(), step).settings);
                client.create_topic(&topic).await?;
            }
            Object::InTenant(_, Item::Acl(acl)) => creations.push(AclCreation {
                resource_type: acl.resource_type as i8,
                resource_name: acl.resource.as_str().into(),
                resource_pattern_type: acl.pattern_type as i8,
                principal: format!("User:{}", acl.user).as_str().into(),
                host: acl.host.as_str().into(),
                operation: acl.operation as i8,
                permission_type: acl.permission as i8,
            }),
            _ => unreachable!("only topics and ACLs are exported"),
        }
    }
    if creations.is_empty() {
        return Ok(());
    }
    let response = client.call(&CreateAclsRequest { creations }).await?;
    steps.iter().enumerate().try_for_each(|(index, step)| {
        let result = response.results.get(index);
        let outcome = result.map(|result| (result.error_code, &result.error_message));
        ClientError::check_outcome(|| format!("creating the {}", step.object), outcome)
    })
}
