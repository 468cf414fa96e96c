//! Admin operations on ACLs (KIP-140, KIP-290). On corelog they apply to the caller's tenant.

use corelog_wire::{
    AclCreation, CreateAclsRequest, DeleteAclsFilter, DeleteAclsRequest, DescribeAclsRequest,
};

use super::client::Client;
use super::error::ClientError;
use super::runtime::Runtime;

/// The code that matches every value of a filter field.
const ANY: i8 = 1;

/// Defines enums with their codes in the Kafka protocol.
macro_rules! protocol_enums {
    ($($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $code:literal,)* })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$doc])* $variant,)*
            /// Another code of the Kafka protocol.
            Other(i8),
        }

        impl $name {
            fn code(self) -> i8 {
                match self {
                    $(Self::$variant => $code,)*
                    Self::Other(code) => code,
                }
            }

            fn from_code(code: i8) -> Self {
                match code {
                    $($code => Self::$variant,)*
                    code => Self::Other(code),
                }
            }
        }
    )*};
}

protocol_enums! {
    /// The kind of resource that an ACL covers.
    ResourceType {
        /// A topic.
        Topic = 2,
        /// A consumer group.
        Group = 3,
        /// The cluster, whose name is `kafka-cluster`.
        Cluster = 4,
        /// A transactional id.
        TransactionalId = 5,
    }

    /// How a resource name is matched.
    PatternType {
        /// Only in filters: every literal, wildcard or prefixed ACL that applies to the name.
        Match = 2,
        /// The exact name, or every name if it is `*`.
        Literal = 3,
        /// Every name with this prefix.
        Prefixed = 4,
    }

    /// The operation that an ACL allows or denies.
    AclOperation {
        /// Every operation.
        All = 2,
        /// Fetch records, join a group or commit offsets.
        Read = 3,
        /// Publish records.
        Write = 4,
        /// Create a topic.
        Create = 5,
        /// Delete a topic, records, a group or offsets.
        Delete = 6,
        /// Add partitions or change ACLs.
        Alter = 7,
        /// See metadata and offsets.
        Describe = 8,
        /// Send inter-broker requests to Apache Kafka.
        ClusterAction = 9,
        /// Read settings.
        DescribeConfigs = 10,
        /// Change settings.
        AlterConfigs = 11,
        /// Obtain a producer id.
        IdempotentWrite = 12,
    }

    /// Whether an ACL allows or denies its operation.
    Permission {
        /// Takes precedence over any `Allow`.
        Deny = 2,
        /// Grants the operation.
        Allow = 3,
    }
}

/// An access rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// `User:NAME`, or `User:*` for every user.
    pub principal: String,
    /// The kind of resource.
    pub resource_type: ResourceType,
    /// How `resource` is matched.
    pub pattern_type: PatternType,
    /// The resource name or prefix.
    pub resource: String,
    /// The client's IP address, or `*`.
    pub host: String,
    /// The operation.
    pub operation: AclOperation,
    /// The decision.
    pub permission: Permission,
}

impl Acl {
    /// A rule that allows a user an operation on one resource from every host.
    pub fn allow(
        user: &str,
        operation: AclOperation,
        resource_type: ResourceType,
        resource: &str,
    ) -> Self {
        Self {
            principal: format!("User:{user}"),
            resource_type,
            pattern_type: PatternType::Literal,
            resource: resource.to_owned(),
            host: "*".to_owned(),
            operation,
            permission: Permission::Allow,
        }
    }
}

/// Selects the ACLs that have all the given values. The default filter selects every ACL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// See [`Acl::principal`].
    pub principal: Option<String>,
    /// See [`Acl::resource_type`].
    pub resource_type: Option<ResourceType>,
    /// See [`Acl::pattern_type`] and [`PatternType::Match`].
    pub pattern_type: Option<PatternType>,
    /// See [`Acl::resource`].
    pub resource: Option<String>,
    /// See [`Acl::host`].
    pub host: Option<String>,
    /// See [`Acl::operation`].
    pub operation: Option<AclOperation>,
    /// See [`Acl::permission`].
    pub permission: Option<Permission>,
}

/// Converts a filter to one of the two messages that have its fields.
macro_rules! encode_filter {
    ($filter:ident as $message:ident) => {
        $message {
            resource_type_filter: $filter.resource_type.map_or(ANY, ResourceType::code),
            resource_name_filter: $filter.resource.as_deref().map(Into::into),
            pattern_type_filter: $filter.pattern_type.map_or(ANY, PatternType::code),
            principal_filter: $filter.principal.as_deref().map(Into::into),
            host_filter: $filter.host.as_deref().map(Into::into),
            operation: $filter.operation.map_or(ANY, AclOperation::code),
            permission_type: $filter.permission.map_or(ANY, Permission::code),
        }
    };
}

/// Builds an ACL from the messages that describe its resource and its entry.
macro_rules! decode_acl {
    ($resource:ident, $entry:ident) => {
        Acl {
            principal: $entry.principal.to_string(),
            resource_type: ResourceType::from_code($resource.resource_type),
            pattern_type: PatternType::from_code($resource.pattern_type),
            resource: $resource.resource_name.to_string(),
            host: $entry.host.to_string(),
            operation: AclOperation::from_code($entry.operation),
            permission: Permission::from_code($entry.permission_type),
        }
    };
}

impl<R: Runtime> Client<R> {
    /// Creates ACLs. An ACL that already exists is not an error.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for the first rejected ACL, or a connection error. The other ACLs
    /// may have been created.
    pub async fn create_acls(&mut self, acls: &[Acl]) -> Result<(), ClientError> {
        let creation = |acl: &Acl| AclCreation {
            resource_type: acl.resource_type.code(),
            resource_name: acl.resource.as_str().into(),
            resource_pattern_type: acl.pattern_type.code(),
            principal: acl.principal.as_str().into(),
            host: acl.host.as_str().into(),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
        };
        let creations = acls.iter().map(creation).collect();
        let response = self.call(&CreateAclsRequest { creations }).await?;
        acls.iter().enumerate().try_for_each(|(index, acl)| {
            let outcome = response.results.get(index);
            ClientError::check_outcome(
                || format!("creating an ACL for {} on {}", acl.principal, acl.resource),
                outcome.map(|result| (result.error_code, &result.error_message)),
            )
        })
    }

    /// Returns the ACLs that match a filter, sorted.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn acls(&mut self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        let response = self
            .call(&encode_filter!(filter as DescribeAclsRequest))
            .await?;
        let outcome = Some((response.error_code, &response.error_message));
        ClientError::check_outcome(|| "listing ACLs".into(), outcome)?;
        let mut acls = Vec::new();
        for resource in &response.resources {
            acls.extend(
                resource
                    .acls
                    .iter()
                    .map(|entry| decode_acl!(resource, entry)),
            );
        }
        acls.sort();
        Ok(acls)
    }

    /// Deletes the ACLs that match a filter and returns them, sorted.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn delete_acls(&mut self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        let filters = vec![encode_filter!(filter as DeleteAclsFilter)];
        let response = self.call(&DeleteAclsRequest { filters }).await?;
        let check = |outcome| ClientError::check_outcome(|| "deleting ACLs".into(), outcome);
        let result = response.filter_results.first();
        check(result.map(|result| (result.error_code, &result.error_message)))?;
        let mut acls = Vec::new();
        for acl in result.into_iter().flat_map(|result| &result.matching_acls) {
            check(Some((acl.error_code, &acl.error_message)))?;
            acls.push(decode_acl!(acl, acl));
        }
        acls.sort();
        Ok(acls)
    }
}
