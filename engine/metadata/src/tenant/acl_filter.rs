//! Filters that select the ACLs to describe or delete (KIP-140, KIP-290).

use alloc::format;
use alloc::string::String;
use core::fmt;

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
        self.resource_type
            .is_none_or(|resource_type| resource_type == acl.resource_type)
            && self
                .operation
                .is_none_or(|operation| operation == acl.operation)
            && self
                .permission
                .is_none_or(|permission| permission == acl.permission)
            && self.user.as_ref().is_none_or(|user| *user == acl.user)
            && self.host.as_ref().is_none_or(|host| *host == acl.host)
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

/// The specified fields as `name=value` pairs, with quoted strings.
impl fmt::Display for AclFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &String| format!("{:?}", format!("{text:.512}"));
        let pattern = match self.pattern {
            PatternFilter::Exact(pattern) => snake_case(pattern),
            other => snake_case(other),
        };
        let mut separator = "";
        for (name, value) in [
            ("permission", self.permission.map(snake_case)),
            ("operation", self.operation.map(snake_case)),
            ("user", self.user.as_ref().map(quoted)),
            ("host", self.host.as_ref().map(quoted)),
            ("resource_type", self.resource_type.map(snake_case)),
            ("pattern_type", Some(pattern)),
            ("resource", self.resource.as_ref().map(quoted)),
        ] {
            if let Some(value) = value {
                write!(f, "{separator}{name}={value}")?;
                separator = " ";
            }
        }
        Ok(())
    }
}

/// The same format as that of [`AclFilter`].
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let filter = AclFilter {
            user: Some(self.user.clone()),
            resource_type: Some(self.resource_type),
            pattern: PatternFilter::Exact(self.pattern_type),
            resource: Some(self.resource.clone()),
            host: Some(self.host.clone()),
            operation: Some(self.operation),
            permission: Some(self.permission),
        };
        write!(f, "{filter}")
    }
}

/// The name of an enum variant in snake case.
fn snake_case(variant: impl fmt::Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        name.extend((letter.is_uppercase() && !name.is_empty()).then_some('_'));
        name.push(letter.to_ascii_lowercase());
    }
    name
}
