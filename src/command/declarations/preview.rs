//! Asks the brokers about each step of a plan, without changing anything: whether they would accept it, whether it would
//! have an effect, and what it would give up.

use std::collections::BTreeMap;

use corelog_api::changes::Consequence;
use corelog_api::definitions::ComparePasswordRequest;
use corelog_api::topics::CreateTopicRequest;
use corelog_api::users::{PermissionQuery, Role};
use corelog_api::{Operation, Raw, operations};
use corelog_client::admin::AdminError;
use corelog_engine::controller::check_segment_settings;
use corelog_engine::metadata::settings::TopicSettings;
use corelog_engine::metadata::{ClusterSetting, GroupSetting};
use corelog_net::auth::user_name::is_external_subject;

use super::model::{
    Declarations, Item, OLD_PASSWORD, Object, PARTITIONS, Password, REPLICATION_FACTOR, ROLE,
    reject,
};
use super::parallel::try_map;
use super::plan::{Action, Change, PASSWORD, Stage, Step};
use super::requests::{Session, alteration, change_group, creation};
use crate::command::confirmation;
use crate::failure::Failure;

/// The name under which a topic is validated if its tenant does not exist yet. It is never created.
const STAND_IN: &str = "corelog-apply-validation";

/// The refusals that a new quota or cluster setting can lift.
const LIMITS: [&str; 4] = [
    "quota_exceeded",
    "policy_violation",
    "invalid_partitions",
    "metadata_limit_reached",
];

enum Objection {
    /// The step is invalid, for this reason.
    Refused(String),
    /// The brokers could not be asked.
    Failed(Failure),
}

impl From<AdminError> for Objection {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Forbidden(_) => Self::Refused(Failure::from(error).message),
            AdminError::Rejected(problem) if problem.status < 500 || problem.status == 507 => {
                Self::Refused(problem.message().to_owned())
            }
            error => Self::Failed(error.into()),
        }
    }
}

struct Preview<'a> {
    session: &'a Session,
    live: &'a Declarations,
    /// Whether earlier steps change limits, by which the brokers would judge the topics.
    changes_limits: bool,
    /// Whether the plan deletes several topics, so that one may be the source of the dead letters in another.
    deletes_topics: bool,
    /// The defaults of topic settings that earlier steps change.
    new_defaults: BTreeMap<String, String>,
}

/// Returns the steps that have an effect in the order of their stages, or fails with all refusals.
pub fn preview<'a>(
    session: &Session,
    live: &Declarations,
    steps: &[Step<'a>],
) -> Result<Vec<Step<'a>>, Failure> {
    let of_cluster = steps.iter().filter(|step| *step.object == Object::Settings);
    let new_defaults = of_cluster
        .flat_map(Step::settings)
        .filter_map(|(name, value)| {
            let setting = ClusterSetting::named(&name)?;
            let value = value.unwrap_or_else(|| setting.default_value());
            Some((setting.topic_setting()?.name().to_owned(), value))
        });
    let preview = Preview {
        session,
        live,
        changes_limits: steps.iter().any(|step| is_for_operators(step.object)),
        deletes_topics: steps
            .iter()
            .filter(|step| step.stage("") == Stage::RemovedTopics)
            .count()
            > 1,
        new_defaults: new_defaults.collect(),
    };
    let outcomes = try_map(steps, |step| {
        let mut step = step.clone();
        match preview.examine(&mut step) {
            Ok(()) => Ok(Ok(step)),
            Err(Objection::Refused(reason)) => Ok(Err(step.error(&reason))),
            Err(Objection::Failed(failure)) => Err(failure),
        }
    })?;
    let errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    reject(errors.cloned().collect())?;
    let mut steps = Vec::from_iter(outcomes.into_iter().flatten().filter(Step::has_effect));
    steps.sort_by_key(|step| step.stage(&session.caller.user));
    Ok(steps)
}

fn is_for_operators(object: &Object) -> bool {
    match object {
        Object::InTenant(_, item) => matches!(item, Item::Tenant | Item::Quotas),
        Object::Settings | Object::Broker(_) | Object::QuotaRule(_) => true,
    }
}

impl Preview<'_> {
    fn examine(&self, step: &mut Step<'_>) -> Result<(), Objection> {
        if is_for_operators(step.object) {
            let names = Vec::from_iter(step.changes.keys().map(String::as_str));
            self.require_operator(&format!("change {}", names.join(", ")))?;
        }
        match step.object {
            Object::InTenant(tenant, Item::Topic(name)) => {
                let name = self.session.topic_name(tenant, name);
                match step.action {
                    Action::Create => return self.creation(tenant, name, step),
                    Action::Change => return self.alteration(&name, step),
                    Action::Delete => {}
                }
            }
            Object::InTenant(_, Item::User(name)) => self.user(name, step)?,
            Object::InTenant(_, Item::Group(group)) => {
                self.require(Some(group), "alter_configs")?
            }
            Object::InTenant(_, Item::Acl(_)) => return self.require(None, "alter_acls"),
            Object::Settings
            | Object::Broker(_)
            | Object::QuotaRule(_)
            | Object::InTenant(_, Item::Tenant | Item::Quotas) => {}
        }
        if let Some(operation) = self.counted_operation(step).map_err(Objection::Failed)? {
            match confirmation::preview(&self.session.brokers, &operation) {
                // It is previewed again once the other topics are gone.
                Err(AdminError::Rejected(problem))
                    if self.deletes_topics && problem.kind == "topic_has_dead_letters" =>
                {
                    step.has_dead_letters = true;
                }
                preview => step.preview = preview?,
            }
        }
        Ok(())
    }

    /// The request to preview. `None` if the step concerns only what the plan creates, which has nothing to lose.
    fn counted_operation(&self, step: &Step<'_>) -> Result<Option<Operation<Raw>>, Failure> {
        let is_live = |object: &Object| self.live.entries.contains_key(object);
        match step.object {
            _ if !step.has_effect() => Ok(None),
            Object::InTenant(tenant, _) if !is_live(&Item::Tenant.of(tenant)) => Ok(None),
            Object::InTenant(_, Item::User(_)) if !is_live(step.object) => Ok(None),
            Object::InTenant(tenant, Item::Group(group)) => {
                // The plan may first create the dead-letter topic, whose choice gives up nothing.
                let mut settings = step.settings();
                settings.retain(|name, _| {
                    !GroupSetting::named(name).is_some_and(GroupSetting::names_dead_letter_topic)
                });
                Ok(Some(change_group(tenant, group, settings)))
            }
            _ => self.session.operation(std::slice::from_ref(step)),
        }
    }

    fn require_operator(&self, task: &str) -> Result<(), Objection> {
        if self.session.is_operator() {
            return Ok(());
        }
        Err(Objection::Refused(format!("only an operator can {task}")))
    }

    /// Checks a permission on a group or on the tenant, which an admin always has.
    fn require(&self, group: Option<&String>, permission: &str) -> Result<(), Objection> {
        let Session { brokers, caller } = self.session;
        if self.session.is_operator() || caller.role == Role::Admin {
            return Ok(());
        }
        let query = PermissionQuery {
            topic: None,
            group: group.cloned(),
        };
        let allowed = brokers.call(&operations::list_permissions(&query))?;
        if (allowed.group.iter().chain(&allowed.tenant)).any(|name| name == permission) {
            return Ok(());
        }
        let user = &caller.user;
        Err(Objection::Refused(format!(
            "user {user} lacks the permission {permission}"
        )))
    }

    fn user(&self, name: &str, step: &mut Step<'_>) -> Result<(), Objection> {
        let current = self.live.entries.get(step.object);
        let mut roles = current.into_iter().chain([step.entry]);
        if roles.any(|entry| matches!(entry.value(ROLE), Some("operator" | "monitor"))) {
            self.require_operator("change an operator or a monitor")?;
        }
        self.require(None, "alter_users")?;
        if step.action == Action::Create && is_external_subject(name) {
            self.require_operator(
                "create a user whose name has the form of the subject of a token or a certificate",
            )?;
        }
        match (&step.entry.password, step.changes.get(PASSWORD)) {
            (Password::Plain { secret, keeps_old, .. }, Some(change)) if change.from.is_some() => {
                let password = secret.0.clone();
                let request = ComparePasswordRequest { password };
                let operation = operations::compare_password(name, &request);
                if self.session.brokers.call(&operation)?.is_current {
                    step.changes.remove(PASSWORD);
                } else if *keeps_old {
                    let kept = current.and_then(|entry| entry.value(OLD_PASSWORD));
                    let change = Change {
                        from: kept.map(str::to_owned),
                        to: Some("the current one, valid until keep_old_password is removed".to_owned()),
                    };
                    step.changes.insert(OLD_PASSWORD.to_owned(), change);
                }
                Ok(())
            }
            (Password::Unspecified | Password::Absent, _) if step.action == Action::Create => self
                .require_operator(
                    "create a user without a password; add password_file or password_env, or ask an operator",
                ),
            _ => Ok(()),
        }
    }

    /// Returns `None` if the request exceeds a limit that may not apply once the earlier steps are done.
    fn dry_run<T>(&self, operation: &Operation<T>) -> Result<Option<T>, Objection> {
        match self.session.brokers.call(operation) {
            Err(AdminError::Rejected(problem) | AdminError::Forbidden(problem))
                if self.changes_limits && LIMITS.contains(&&*problem.kind) =>
            {
                Ok(None)
            }
            result => Ok(Some(result?)),
        }
    }

    fn creation(&self, tenant: &str, name: String, step: &Step<'_>) -> Result<(), Objection> {
        let has_tenant = self.live.entries.contains_key(&Item::Tenant.of(tenant));
        let mut request = creation(if has_tenant { name } else { STAND_IN.into() }, step);
        let declared = request.settings.clone();
        // The brokers accept any default for segments, but not the same value as a topic's own.
        for (name, value) in &self.new_defaults {
            if !name.starts_with("segment.") {
                request
                    .settings
                    .entry(name.clone())
                    .or_insert_with(|| value.clone());
            }
        }
        let operation = operations::validate_topic(&request);
        if self.dry_run(&operation)?.is_some() && has_tenant {
            return Ok(());
        }
        // The brokers have not applied the one rule that depends on the tenant.
        let with = |base: &TopicSettings, values: BTreeMap<String, String>| {
            let values =
                Vec::from_iter(values.into_iter().map(|(name, value)| (name, Some(value))));
            base.with_configs(&values)
                .ok()
                .map(|(settings, _)| settings)
        };
        let defaults =
            with(&TopicSettings::default(), self.new_defaults.clone()).unwrap_or_default();
        with(&defaults, declared).map_or(Ok(()), |settings| {
            let checked = check_segment_settings(tenant, &settings, &defaults);
            checked.map_err(|error| Objection::Refused(error.detail))
        })
    }

    fn alteration(&self, name: &str, step: &mut Step<'_>) -> Result<(), Objection> {
        if let Some(factor) = step.new_value(REPLICATION_FACTOR) {
            self.require_operator("raise the replication_factor")?;
            self.dry_run(&operations::validate_topic(&CreateTopicRequest {
                name: STAND_IN.to_owned(),
                replication_factor: Some(factor),
                ..CreateTopicRequest::default()
            }))?;
        }
        let mut request = alteration(step);
        if request.settings.is_empty() && request.partitions.is_none() {
            return Ok(());
        }
        request.validate_only = true;
        for (name, value) in &mut request.settings {
            *value = value
                .take()
                .or_else(|| self.new_defaults.get(name).cloned());
        }
        // A broker ignores some values, and stores some defaults as if they had been set.
        if let Some(after) = self.dry_run(&operations::change_topic(name, &request))? {
            request.settings.retain(|name, _| {
                let change = &step.changes[name];
                let is_unchanged = after.settings.get(name) == change.from.as_ref()
                    && change.from != change.to
                    && !(change.to.is_none() && self.new_defaults.contains_key(name));
                if is_unchanged {
                    step.changes.remove(name);
                }
                !is_unchanged
            });
        } else {
            // The growth is previewed once the limit has been raised.
            request.partitions = None;
        }
        if request.settings.is_empty() && request.partitions.is_none() {
            return Ok(());
        }
        let operation = operations::change_topic(name, &request);
        step.preview = confirmation::preview(&self.session.brokers, &operation)?;
        Ok(())
    }
}

/// Previews the steps of a stage again if earlier ones may have changed the answer, as when a group falls back to an order that
/// its topic has just lost. Returns those that give up something that their first preview did not name, with their new preview.
pub fn recheck<'a>(
    session: &Session,
    done: &[Step<'_>],
    steps: &[Step<'a>],
) -> Result<Vec<Step<'a>>, Failure> {
    let changes_topic = |step: &Step<'_>| {
        step.action == Action::Change && matches!(step.object, Object::InTenant(_, Item::Topic(_)))
    };
    let (changed_topics, changed_limits) = (
        done.iter().any(changes_topic),
        done.iter().any(|step| is_for_operators(step.object)),
    );
    let dependent = steps.iter().filter(|step| match step.object {
        Object::InTenant(_, Item::Group(_)) => changed_topics,
        _ if step.has_dead_letters => true,
        _ => changed_limits && changes_topic(step) && step.changes.contains_key(PARTITIONS),
    });
    let dependent = Vec::from_iter(dependent.cloned());
    let outcomes = try_map(&dependent, |step| {
        let Some(operation) = session.operation(std::slice::from_ref(step))? else {
            return Ok(None);
        };
        let preview = confirmation::preview(&session.brokers, &operation)
            .map_err(|error| Failure::new(step.error(&Failure::from(error).message)))?;
        let is_known = |new: &Consequence| {
            let mut known = step.preview.consequences.iter();
            known.any(|old| {
                (&old.kind, &old.topic, &old.group) == (&new.kind, &new.topic, &new.group)
            })
        };
        let is_worse = !preview.consequences.iter().all(is_known);
        Ok(is_worse.then(|| Step {
            preview,
            ..step.clone()
        }))
    })?;
    Ok(outcomes.into_iter().flatten().collect())
}
