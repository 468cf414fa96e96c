//! Plans and performs the changes that make a cluster match declarations.

use std::collections::{BTreeMap, BTreeSet};

use corelog_api::users::Role;
use corelog_engine::tenant::limits::ACL_FILTERS_MAX;

use super::conflicts::Comparison;
use super::model::{Declarations, Entry, Item, Object, Part, Password, reject};
use super::parallel::try_map;
use super::plan::{self, Step};
use super::preview::{preview, recheck};
use super::read;
use super::requests::Session;
use crate::failure::Failure;

/// The part of a cluster that some declarations concern.
pub struct Snapshot {
    pub live: Declarations,
    partition_quotas: BTreeMap<String, u64>,
}

/// The steps, all of which the brokers would accept now.
pub struct Plan<'a> {
    /// In the order of their stages.
    pub steps: Vec<Step<'a>>,
    /// The objects that only a plan that prunes would delete.
    pub undeclared: Vec<&'a Object>,
}

/// Fails if the declarations have anything but `tenant`.
pub fn confine(declared: &Declarations, tenant: &str, reason: &str) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for (object, entry) in &declared.entries {
        let is_outside = match object {
            Object::InTenant(name, item) => *item == Item::Tenant && name != tenant,
            Object::Settings | Object::Broker(_) | Object::QuotaRule(_) => true,
        };
        if is_outside {
            errors.push(format!("{}{object}: {reason}", entry.origin));
        }
    }
    if errors.is_empty() && declared.covers_cluster {
        errors.push(format!("the files have a table cluster, but {reason}"));
    }
    reject(errors)
}

impl Snapshot {
    /// Reads no more than a plan needs, so that the caller needs no further permissions.
    pub fn read(session: &Session, declared: &Declarations) -> Result<Self, Failure> {
        let Session { brokers, caller } = session;
        if !session.is_operator() {
            let (user, tenant) = (&caller.user, &caller.tenant);
            let reason =
                format!("user {user} is not an operator, and can apply only tenant {tenant}");
            confine(declared, tenant, &reason)?;
        }
        let mut live = Declarations::default();
        live.add(&caller.tenant, Item::Tenant, Entry::default());
        if declared.covers_cluster {
            read::cluster(brokers, &mut live)?;
        }
        let declares_tenants = declared.items().any(|(_, item, entry)| {
            *item == Item::Quotas || (*item == Item::Tenant && !entry.properties.is_empty())
        });
        let mut partition_quotas = BTreeMap::new();
        if declares_tenants || session.is_operator() || caller.role == Role::Admin {
            partition_quotas = read::tenants(brokers, &mut live)?;
        }

        let mut lists = BTreeSet::new();
        for (tenant, part) in &declared.lists {
            // The names of users are unique in the cluster, so even a new tenant needs those of the others.
            if *part == Part::Users || live.entries.contains_key(&Item::Tenant.of(tenant)) {
                // Groups refer to topics.
                let parts = match part {
                    Part::Topics | Part::Groups => &[Part::Topics, Part::Groups][..],
                    _ => std::slice::from_ref(part),
                };
                lists.extend(parts.iter().map(|part| (tenant.clone(), *part)));
            }
        }
        if declared.covers_cluster {
            let named = BTreeSet::from_iter(declared.tenants());
            let others = live.tenants().filter(|tenant| !named.contains(tenant));
            lists.extend(others.map(|tenant| (tenant.to_owned(), Part::Topics)));
        }
        read::lists(brokers, lists, &mut live)?;
        let mut entries = declared.entries.iter();
        if let Some((object, entry)) =
            entries.find(|(_, entry)| matches!(entry.password, Password::Hashes { .. }))
        {
            if !session.is_operator() {
                reject(vec![
                    entry.error(object, "only an operator can apply password_hashes"),
                ])?;
            }
            read::hashes(brokers, &mut live)?;
        }
        Ok(Self {
            live,
            partition_quotas,
        })
    }

    /// Fails with the lines of everything that cannot be applied. It changes nothing.
    pub fn plan<'a>(
        &'a self,
        session: &Session,
        declared: &'a Declarations,
        prunes: bool,
    ) -> Result<Plan<'a>, Failure> {
        let live = &self.live;
        let mut steps = plan::changes(declared, live);
        let mut deletions = plan::deletions(declared, live, &session.caller.user);
        if prunes {
            steps.append(&mut deletions);
        }
        steps.sort_by_key(|step| step.stage(&session.caller.user));
        let comparison = Comparison {
            declared,
            live,
            steps: &steps,
        };
        reject(comparison.conflicts(&self.partition_quotas))?;
        Ok(Plan {
            steps: preview(session, live, &steps)?,
            undeclared: deletions.iter().map(|step| step.object).collect(),
        })
    }
}

impl Plan<'_> {
    /// Performs the steps of each stage concurrently, and passes those that succeed to `report`. Stops after a failure.
    /// `confirm` first gets the steps that give up more than the plan has said, because of earlier ones.
    pub fn perform(
        &self,
        session: &Session,
        confirm: impl Fn(&[Step<'_>]) -> Result<(), Failure>,
        report: impl Fn(&[Step<'_>]) + Sync,
    ) -> Result<(), Failure> {
        let stage = |step: &Step<'_>| step.stage(&session.caller.user);
        let mut done = 0;
        for steps in self.steps.chunk_by(|a, b| stage(a) == stage(b)) {
            confirm(&recheck(session, &self.steps[..done], steps)?)?;
            done += steps.len();
            try_map(&requests(steps), |steps| {
                session.perform(steps).map_err(|failure| Failure {
                    message: steps[0].error(&failure.message),
                    ..failure
                })?;
                report(steps);
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Divides the steps of one stage into those that share a request.
pub fn requests<'s, 'a>(steps: &'s [Step<'a>]) -> Vec<&'s [Step<'a>]> {
    let runs = steps.chunk_by(|a, b| match (a.object, b.object) {
        (Object::InTenant(first, Item::Acl(_)), Object::InTenant(second, Item::Acl(_))) => {
            first == second
        }
        _ => false,
    });
    runs.flat_map(|run| run.chunks(ACL_FILTERS_MAX)).collect()
}
