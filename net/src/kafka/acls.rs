//! DescribeAcls, CreateAcls and DeleteAcls (KIP-140, KIP-290).

use std::collections::BTreeMap;
use std::net::IpAddr;

use corelog_engine::rejection::DetailedRejection;
use corelog_engine::tenant::{
    Acl, AclFilter, AclOperation, PatternFilter, PatternType, Permission, ResourceType,
};
use corelog_wire::{
    AclCreation, AclDescription, DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl,
    DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse, WireString,
};

use super::{error_code_and_message, invalid_request};

const PRINCIPAL_PREFIX: &str = "User:";
/// The code that matches every value of a filter field.
const ANY: i8 = 1;
/// The pattern type that matches every ACL that applies to a resource name.
const MATCH: i8 = 2;
/// Kafka's highest resource type. Those for delegation tokens have no equivalent.
const RESOURCE_TYPE_MAX: i8 = 7;
/// Kafka's highest operation. Those for delegation tokens and two-phase commit have no equivalent.
const OPERATION_MAX: i8 = 15;

fn resource_type(code: i8) -> Option<ResourceType> {
    use ResourceType::{Cluster, Group, Topic, TransactionalId};
    [Topic, Group, Cluster, TransactionalId]
        .into_iter()
        .find(|resource_type| *resource_type as i8 == code)
}

fn pattern_type(code: i8) -> Option<PatternType> {
    [PatternType::Literal, PatternType::Prefixed]
        .into_iter()
        .find(|pattern_type| *pattern_type as i8 == code)
}

fn operation(code: i8) -> Option<AclOperation> {
    let all = [
        AclOperation::All,
        AclOperation::Read,
        AclOperation::Write,
        AclOperation::Create,
        AclOperation::Delete,
        AclOperation::Alter,
        AclOperation::Describe,
        AclOperation::ClusterAction,
        AclOperation::DescribeConfigs,
        AclOperation::AlterConfigs,
        AclOperation::IdempotentWrite,
    ];
    all.into_iter().find(|operation| *operation as i8 == code)
}

fn permission(code: i8) -> Option<Permission> {
    [Permission::Deny, Permission::Allow]
        .into_iter()
        .find(|permission| *permission as i8 == code)
}

fn unsupported(field: &str, code: i8) -> DetailedRejection {
    invalid_request(format!("ACL {field} {code} is not supported"))
}

/// Java writes IPv6 addresses without compression, but ACLs store the canonical form.
fn canonical_host(host: &str) -> String {
    let address = host.parse::<IpAddr>();
    address.map_or_else(
        |_| host.to_owned(),
        |address| address.to_canonical().to_string(),
    )
}

fn principal(acl: &Acl) -> WireString {
    format!("{PRINCIPAL_PREFIX}{}", acl.user).as_str().into()
}

/// Converts and validates an ACL to create.
///
/// # Errors
/// `InvalidRequest` with the invalid field.
pub fn creation(entry: &AclCreation) -> Result<Acl, DetailedRejection> {
    fn field<T>(name: &str, code: i8, parse: fn(i8) -> Option<T>) -> Result<T, DetailedRejection> {
        parse(code).ok_or_else(|| unsupported(name, code))
    }
    let principal = entry.principal.as_str();
    let user = principal.strip_prefix(PRINCIPAL_PREFIX).ok_or_else(|| {
        invalid_request(format!(
            "principal `{principal:.128}` must be User:NAME or User:*"
        ))
    })?;
    let acl = Acl {
        user: user.to_owned(),
        resource_type: field("resource type", entry.resource_type, resource_type)?,
        pattern_type: field("pattern type", entry.resource_pattern_type, pattern_type)?,
        resource: entry.resource_name.to_string(),
        host: canonical_host(&entry.host),
        operation: field("operation", entry.operation, operation)?,
        permission: field("permission", entry.permission_type, permission)?,
    };
    acl.validate()?;
    Ok(acl)
}

/// Converts a filter. Returns `None` for a valid filter that no stored ACL can match, such as one for
/// delegation tokens.
///
/// # Errors
/// `InvalidRequest` for a code that Kafka does not define.
pub fn filter(entry: &DeleteAclsFilter) -> Result<Option<AclFilter>, DetailedRejection> {
    for (field, code, max) in [
        (
            "resource type",
            entry.resource_type_filter,
            RESOURCE_TYPE_MAX,
        ),
        (
            "pattern type",
            entry.pattern_type_filter,
            PatternType::Prefixed as i8,
        ),
        ("operation", entry.operation, OPERATION_MAX),
        ("permission", entry.permission_type, Permission::Allow as i8),
    ] {
        if !(ANY..=max).contains(&code) {
            return Err(unsupported(field, code));
        }
    }
    Ok(satisfiable_filter(entry))
}

fn satisfiable_filter(entry: &DeleteAclsFilter) -> Option<AclFilter> {
    Some(AclFilter {
        user: match &entry.principal_filter {
            None => None,
            Some(principal) => Some(principal.strip_prefix(PRINCIPAL_PREFIX)?.to_owned()),
        },
        resource_type: match entry.resource_type_filter {
            ANY => None,
            code => Some(resource_type(code)?),
        },
        pattern: match entry.pattern_type_filter {
            ANY => PatternFilter::Any,
            MATCH => PatternFilter::Match,
            code => PatternFilter::Exact(pattern_type(code)?),
        },
        resource: entry.resource_name_filter.as_deref().map(str::to_owned),
        host: entry.host_filter.as_deref().map(canonical_host),
        operation: match entry.operation {
            ANY => None,
            code => Some(operation(code)?),
        },
        permission: permission(entry.permission_type),
    })
}

/// Converts the filter of a DescribeAcls request.
///
/// # Errors
/// See [`filter`].
pub fn describe_filter(
    request: DescribeAclsRequest,
) -> Result<Option<AclFilter>, DetailedRejection> {
    filter(&DeleteAclsFilter {
        resource_type_filter: request.resource_type_filter,
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    })
}

/// Builds a DescribeAcls response, which groups the ACLs by resource pattern.
pub fn describe_response(outcome: &Result<Vec<Acl>, DetailedRejection>) -> DescribeAclsResponse {
    let mut resources = BTreeMap::new();
    for acl in outcome.iter().flatten() {
        let key = (acl.resource_type, &acl.resource, acl.pattern_type);
        let resource = resources
            .entry(key)
            .or_insert_with(|| DescribeAclsResource {
                resource_type: acl.resource_type as i8,
                resource_name: acl.resource.as_str().into(),
                pattern_type: acl.pattern_type as i8,
                acls: Vec::new(),
            });
        resource.acls.push(AclDescription {
            principal: principal(acl),
            host: acl.host.as_str().into(),
            operation: acl.operation as i8,
            permission_type: acl.permission as i8,
        });
    }
    let (error_code, error_message) = error_code_and_message(outcome);
    DescribeAclsResponse {
        error_code,
        error_message,
        resources: resources.into_values().collect(),
        ..DescribeAclsResponse::default()
    }
}

/// Builds the result for one filter of a DeleteAcls request.
pub fn deletion_result(outcome: &Result<Vec<Acl>, DetailedRejection>) -> DeleteAclsFilterResult {
    let deleted = |acl: &Acl| DeleteAclsMatchingAcl {
        resource_type: acl.resource_type as i8,
        resource_name: acl.resource.as_str().into(),
        pattern_type: acl.pattern_type as i8,
        principal: principal(acl),
        host: acl.host.as_str().into(),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
        ..DeleteAclsMatchingAcl::default()
    };
    let (error_code, error_message) = error_code_and_message(outcome);
    DeleteAclsFilterResult {
        error_code,
        error_message,
        matching_acls: outcome.iter().flatten().map(deleted).collect(),
    }
}
