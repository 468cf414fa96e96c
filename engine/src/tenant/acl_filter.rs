//! Filters that select the ACLs to describe or delete (KIP-140, KIP-290).

use alloc::string::String;

use super::{Acl, AclOperation, PatternType, Permission, ResourceType};

/// How a filter compares its resource name with that of an ACL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// The names are equal, with any pattern type.
    #[default]
    Any,
    /// The ACL applies to the named resource: literally, by `*` or by prefix.
    Match,
    /// The names are equal, and the ACL has this pattern type.
    Exact(PatternType),
}

/// Selects ACLs. A field that is `None` matches any value, and `*` matches only itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of `Acl`")]
pub struct AclFilter {
    pub user: Option<String>,
    pub resource_type: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub resource: Option<String>,
    pub host: Option<String>,
    pub operation: Option<AclOperation>,
    pub permission: Option<Permission>,
}

impl AclFilter {
    /// Whether the filter selects `acl`.
    pub fn matches(&self, acl: &Acl) -> bool {
        self.resource_type.is_none_or(|it| it == acl.resource_type)
            && self.operation.is_none_or(|it| it == acl.operation)
            && self.permission.is_none_or(|it| it == acl.permission)
            && self.user.as_ref().is_none_or(|it| *it == acl.user)
            && self.host.as_ref().is_none_or(|it| *it == acl.host)
            && self.matches_resource(acl)
    }

    fn matches_resource(&self, acl: &Acl) -> bool {
        match (self.pattern, self.resource.as_deref()) {
            (PatternFilter::Exact(pattern), _) if pattern != acl.pattern_type => false,
            (_, None) => true,
            (PatternFilter::Match, Some(name)) => match acl.pattern_type {
                PatternType::Literal => acl.resource == name || acl.resource == "*",
                PatternType::Prefixed => name.starts_with(&acl.resource),
            },
            (_, Some(name)) => acl.resource == name,
        }
    }
}
