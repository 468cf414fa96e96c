//! Access control lists.

use serde::{Deserialize, Serialize};

use crate::listing::listing;
use crate::open::Open;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ResourceType {
    Topic,
    Group,
    Cluster,
    TransactionalId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PatternType {
    Literal,
    Prefixed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Permission {
    Allow,
    Deny,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AclOperation {
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

/// An access rule. Responses contain every field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Acl))]
#[serde(deny_unknown_fields)]
pub struct NewAcl {
    /// A user name, or `*` for every user of the tenant.
    pub user: String,
    pub resource_type: ResourceType,
    /// The default is literal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pattern_type: Option<PatternType>,
    /// A name, a prefix or `*`. The cluster is named `kafka-cluster`.
    pub resource: String,
    /// The client's IP address. The default is `*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    pub operation: AclOperation,
    /// The default is allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permission: Option<Permission>,
}

/// The body of `POST /v1/tenants/{tenant}/acls`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateAclsRequest {
    pub acls: Vec<NewAcl>,
}

/// Selects ACLs. An absent field matches any value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AclFilter {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_type: Option<ResourceType>,
    /// `match` selects all ACLs that apply to the resource: literally, by `*` or by prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pattern_type: Option<PatternFilterName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<AclOperation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permission: Option<Permission>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PatternFilterName {
    Any,
    Match,
    Literal,
    Prefixed,
}

/// The body of `POST /v1/tenants/{tenant}/acls:delete`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DeleteAclsRequest {
    pub filters: Vec<AclFilter>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AclList {
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<NewAcl>))]
    pub acls: Vec<Acl>,
}

/// A stored access rule: a [`NewAcl`] with every field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Acl {
    pub user: String,
    pub resource_type: Open<ResourceType>,
    pub pattern_type: Open<PatternType>,
    pub resource: String,
    pub host: String,
    pub operation: Open<AclOperation>,
    pub permission: Open<Permission>,
}

/// Applies the defaults, as a broker does.
impl From<NewAcl> for Acl {
    fn from(acl: NewAcl) -> Self {
        Self {
            user: acl.user,
            resource_type: acl.resource_type.into(),
            pattern_type: acl.pattern_type.unwrap_or(PatternType::Literal).into(),
            resource: acl.resource,
            host: acl.host.unwrap_or_else(|| "*".into()),
            operation: acl.operation.into(),
            permission: acl.permission.unwrap_or(Permission::Allow).into(),
        }
    }
}

listing!(AclList, acls: Acl);
