//! ACL operations.

#[cfg(test)]
use corelog_engine::tenant::limits::{ACL_FILTERS_MAX, ACLS_PER_CHANGE_MAX};
use corelog_engine::tenant::{
    Acl, AclFilter, AclOperation, PatternFilter, PatternType, Permission, ResourceType,
};
use serde::{Deserialize, Serialize};

use super::HttpResponse;
use super::body::json_enum;
#[cfg(test)]
use super::openapi::schema;

json_enum!(ResourceTypeName: ResourceType { Topic, Group, Cluster, TransactionalId });
json_enum!(PatternTypeName: PatternType { Literal, Prefixed });
json_enum!(PermissionName: Permission { Allow, Deny });
json_enum!(OperationName: AclOperation {
    All, Read, Write, Create, Delete, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs,
    IdempotentWrite
});

/// An access rule. Responses contain every field.
#[derive(Debug, Deserialize, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Acl))]
#[serde(deny_unknown_fields)]
struct AclView {
    /// A user name, or `*` for every user of the tenant.
    user: String,
    resource_type: ResourceTypeName,
    /// The default is literal.
    pattern_type: Option<PatternTypeName>,
    /// A name, a prefix or `*`. The cluster is named `kafka-cluster`.
    resource: String,
    /// The client's IP address. The default is `*`.
    host: Option<String>,
    operation: OperationName,
    /// The default is allow.
    permission: Option<PermissionName>,
}

/// The body of `POST /v1/tenants/{tenant}/acls`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = CreateAclsRequest))]
#[serde(deny_unknown_fields)]
pub struct CreateAclsBody {
    #[cfg_attr(test, schema(schema_with = schema::list::<AclView, 0, ACLS_PER_CHANGE_MAX>))]
    acls: Vec<AclView>,
}

impl CreateAclsBody {
    /// The ACLs, with defaults for absent fields.
    pub fn into_acls(self) -> Vec<Acl> {
        let convert = |acl: AclView| Acl {
            user: acl.user,
            resource_type: acl.resource_type.into(),
            pattern_type: acl.pattern_type.map_or(PatternType::Literal, Into::into),
            resource: acl.resource,
            host: acl.host.unwrap_or_else(|| "*".into()),
            operation: acl.operation.into(),
            permission: acl.permission.map_or(Permission::Allow, Into::into),
        };
        self.acls.into_iter().map(convert).collect()
    }
}

/// Selects ACLs. An absent field matches any value.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = AclFilter))]
#[serde(deny_unknown_fields)]
struct FilterView {
    user: Option<String>,
    resource_type: Option<ResourceTypeName>,
    /// `match` selects all ACLs that apply to the resource: literally, by `*` or by prefix.
    pattern_type: Option<PatternFilterName>,
    resource: Option<String>,
    host: Option<String>,
    operation: Option<OperationName>,
    permission: Option<PermissionName>,
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum PatternFilterName {
    Any,
    Match,
    Literal,
    Prefixed,
}

/// The body of `POST /v1/tenants/{tenant}/acls:delete`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DeleteAclsRequest))]
#[serde(deny_unknown_fields)]
pub struct DeleteAclsBody {
    #[cfg_attr(test, schema(schema_with = schema::list::<FilterView, 0, ACL_FILTERS_MAX>))]
    filters: Vec<FilterView>,
}

impl DeleteAclsBody {
    /// The filters.
    pub fn into_filters(self) -> Vec<AclFilter> {
        let convert = |filter: FilterView| AclFilter {
            user: filter.user,
            resource_type: filter.resource_type.map(Into::into),
            pattern: match filter.pattern_type {
                None | Some(PatternFilterName::Any) => PatternFilter::Any,
                Some(PatternFilterName::Match) => PatternFilter::Match,
                Some(PatternFilterName::Literal) => PatternFilter::Exact(PatternType::Literal),
                Some(PatternFilterName::Prefixed) => PatternFilter::Exact(PatternType::Prefixed),
            },
            resource: filter.resource,
            host: filter.host,
            operation: filter.operation.map(Into::into),
            permission: filter.permission.map(Into::into),
        };
        self.filters.into_iter().map(convert).collect()
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct AclList {
    acls: Vec<AclView>,
}

/// Returns 200 with the listed or deleted ACLs.
pub fn acls_response(acls: impl IntoIterator<Item = Acl>) -> HttpResponse {
    let view = |acl: Acl| AclView {
        user: acl.user,
        resource_type: acl.resource_type.into(),
        pattern_type: Some(acl.pattern_type.into()),
        resource: acl.resource,
        host: Some(acl.host),
        operation: acl.operation.into(),
        permission: Some(acl.permission.into()),
    };
    let acls = acls.into_iter().map(view).collect();
    HttpResponse::json(200, &AclList { acls })
}
