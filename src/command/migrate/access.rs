//! Compares ACLs, users and quotas, and exports ACLs.

use std::collections::{BTreeMap, BTreeSet};

use corelog_client::tokio::Client;
use corelog_client::transport::ClientError;
use corelog_client::wire::{
    AclCreation, AlterClientQuotasRequest, DescribeAclsRequest, DescribeClientQuotasRequest,
    ErrorCode, QuotaAlteration, QuotaEntity, QuotaOperation,
};
use corelog_engine::tenant::Permission;
use corelog_net::kafka::acls::creation;

use super::export::Export;
use super::{Level, Migration};
use crate::command::declarations::model::{Entry, Item};
use crate::failure::Failure;

/// The code that matches every value of a field in an ACL filter.
const ANY: i8 = 1;
const PERMISSION_DENY: i8 = 2;
const RESOURCE_CLUSTER: i8 = 4;

/// Returns all ACLs, or `None` if the cluster has no authorizer. Requires Describe on the cluster.
pub async fn read_acls(client: &mut Client) -> Result<Option<Vec<AclCreation>>, ClientError> {
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let response = client.call(&request).await?;
    if response.error_code == ErrorCode::SECURITY_DISABLED {
        return Ok(None);
    }
    let outcome = Some((response.error_code, &response.error_message));
    ClientError::check_outcome(|| "listing ACLs".into(), outcome)?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|entry| AclCreation {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            resource_pattern_type: resource.pattern_type,
            principal: entry.principal.clone(),
            host: entry.host.clone(),
            operation: entry.operation,
            permission_type: entry.permission_type,
        })
    });
    Ok(Some(acls.collect()))
}

/// Compares and exports the ACLs, and returns the users that those of the source name. CreateAcls cannot only validate, so this calls
/// the broker's validation.
pub async fn check_acls(
    migration: &mut Migration,
    export: &mut Export,
) -> Result<BTreeSet<String>, Failure> {
    let report = &mut migration.report;
    let mut users = BTreeSet::new();
    let Some(source) = read_acls(&mut migration.source.client).await? else {
        let detail =
            "the source has no authorizer; in corelog, a user needs ACLs or the role admin";
        report.add(Level::Warning, "ACLs", detail);
        return Ok(users);
    };
    let target = read_acls(&mut migration.target.client).await?;
    let target = target.iter().flatten();
    let mut unmatched = BTreeSet::from_iter(target.filter_map(|entry| creation(entry).ok()));
    let mut missing = Vec::new();
    let mut lacks_denial = false;
    for entry in source {
        let subject = format!("ACL {}", entry.principal);
        let acl = match creation(&entry) {
            Ok(acl) => acl,
            Err(refusal) => {
                lacks_denial |= entry.permission_type == PERMISSION_DENY;
                let detail = format!(
                    "corelog refuses the ACL on {}: {}; replace it in the source",
                    entry.resource_name, refusal.detail
                );
                report.add(Level::Error, &subject, detail);
                continue;
            }
        };
        if entry.resource_type == RESOURCE_CLUSTER {
            let detail = format!("{acl} covers only the tenant in corelog, and not the brokers");
            report.add(Level::Warning, &subject, detail);
        }
        users.insert(acl.user.clone());
        if unmatched.remove(&acl) {
            export.present.push((Item::Acl(acl), Entry::default()));
        } else {
            missing.push(acl);
        }
    }
    for acl in unmatched {
        let detail = format!("{acl} exists only in the target");
        report.add(Level::Warning, &format!("ACL User:{}", acl.user), detail);
    }
    users.remove("*");
    for acl in missing {
        // An ACL that allows could grant more than in the source while one that denies is missing.
        if lacks_denial && acl.permission == Permission::Allow {
            let detail = format!(
                "{acl} is missing in the target; it is not created while a denial is refused"
            );
            report.add(Level::Error, &format!("ACL User:{}", acl.user), detail);
        } else {
            export.missing.push((Item::Acl(acl), Entry::default()));
        }
    }
    Ok(users)
}

/// Reports the users that have a password in the source or are among `users`, and have no password in the target.
pub async fn check_users(
    migration: &mut Migration,
    mut users: BTreeSet<String>,
) -> Result<(), Failure> {
    let credentials = migration.source.client.scram_credentials().await?;
    users.extend(credentials.into_iter().map(|credential| credential.user));
    for credential in migration.target.client.scram_credentials().await? {
        users.remove(&credential.user);
    }
    for user in users {
        let subject = format!("user {user}");
        let detail = format!(
            "has no password in the target, and passwords cannot be copied; set one with `{}`",
            migration.commands.configure("user create")
        );
        migration.report.add(Level::Warning, &subject, detail);
    }
    Ok(())
}

/// Quota values as the bits of an `f64`, by the description of their entity and their key.
type Quotas = BTreeMap<(String, String), (Vec<QuotaEntity>, i64)>;

async fn read_quotas(client: &mut Client) -> Result<Quotas, Failure> {
    let request = DescribeClientQuotasRequest {
        components: Vec::new(),
        strict: false,
    };
    let response = client.call(&request).await?;
    let outcome = Some((response.error_code, &response.error_message));
    ClientError::check_outcome(|| "listing quotas".into(), outcome)?;
    let mut quotas = Quotas::new();
    for entry in response.entries.into_iter().flatten() {
        let mut parts = Vec::from_iter(entry.entity.iter().map(|part| {
            let name = part.entity_name.as_deref().unwrap_or("<default>");
            format!("{}={name}", part.entity_type)
        }));
        parts.sort();
        for value in entry.values {
            let key = (parts.join(","), value.key.to_string());
            quotas.insert(key, (entry.entity.clone(), value.value_bits));
        }
    }
    Ok(quotas)
}

/// Reports the quotas that the target lacks, and whether it would accept them. They are not created, because a quota of a
/// user applies to each broker in Kafka, and to a whole tenant in corelog.
pub async fn check_quotas(migration: &mut Migration) -> Result<(), Failure> {
    let source = read_quotas(&mut migration.source.client).await?;
    let target = read_quotas(&mut migration.target.client).await?;
    for (name, (entity, value_bits)) in source {
        let existing = target.get(&name).map(|(_, bits)| *bits);
        if existing == Some(value_bits) {
            continue;
        }
        let (entity_name, key) = name;
        let operation = QuotaOperation {
            key: key.as_str().into(),
            value_bits,
            remove: false,
        };
        let request = AlterClientQuotasRequest {
            entries: vec![QuotaAlteration {
                entity,
                ops: vec![operation],
            }],
            validate_only: true,
        };
        let response = migration.target.client.call(&request).await?;
        let result = response.entries.first();
        let outcome = result.map(|result| (result.error_code, &result.error_message));
        let remedy = match ClientError::check_outcome(|| "validating it".into(), outcome) {
            Ok(()) => format!(
                "set it with `{}`",
                migration.commands.configure("quota set")
            ),
            Err(error) => error.to_string(),
        };
        let number = |bits: i64| f64::from_bits(bits.cast_unsigned()).to_string();
        let detail = format!(
            "{key} is {} in the source and {} in the target; {remedy}",
            number(value_bits),
            existing.map_or("not set".to_owned(), number)
        );
        let subject = format!("quota {entity_name}");
        migration.report.add(Level::Warning, &subject, detail);
    }
    Ok(())
}
