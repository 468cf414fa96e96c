//! Evaluates a tenant's ACLs for one client, with the semantics of Kafka (KIP-11, KIP-290).
//!
//! Invariants:
//! 1. An operation is allowed only if an ACL allows it and none denies it.
//! 2. A search does not allocate, and uses the order of the set to skip unrelated ACLs.
//! 3. A search looks up at most [`ACL_PREFIX_DEPTH_MAX`] + 2 prefixes for the user, and as many for `*`.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::ops::Bound;

use super::limits::ACL_PREFIX_DEPTH_MAX;
use super::{Acl, AclOperation, PatternType, Permission, ResourceType};

/// Matches every user, host or resource name.
const WILDCARD: &str = "*";

/// Up to this many ACLs, a scan makes fewer comparisons than the six searches that it replaces.
const SCAN_ACLS_MAX: usize = 16;

/// The ACLs of a tenant as they apply to one user on one host.
#[derive(Clone, Copy)]
pub(super) struct AclSearch<'a> {
    pub acls: &'a BTreeSet<Acl>,
    pub user: &'a str,
    pub host: &'a str,
}

impl<'a> AclSearch<'a> {
    /// Whether the ACLs allow `operation` on the named resource.
    pub fn allows(self, operation: AclOperation, kind: ResourceType, name: &str) -> bool {
        let mut is_allowed = false;
        let mut is_denied = false;
        self.for_each_match(kind, name, |acl| {
            is_allowed |= self.decides(acl, Permission::Allow, operation);
            is_denied |= self.decides(acl, Permission::Deny, operation);
        });
        is_allowed && !is_denied
    }

    /// Whether the ACLs allow `operation` on at least one possible resource name (KIP-679).
    pub fn allows_any(self, operation: AclOperation, kind: ResourceType) -> bool {
        let of_user = |user: &'a str| {
            let acls = self.starting_at((user, kind, PatternType::Literal, ""));
            acls.take_while(move |acl| acl.user == user && acl.resource_type == kind)
        };
        let candidates = of_user(self.user).chain(of_user(WILDCARD));
        let mut grants = candidates.filter(|acl| self.decides(acl, Permission::Allow, operation));
        grants.any(|grant| {
            let mut is_denied = false;
            self.for_each_match(kind, &grant.resource, |acl| {
                // Denying one name leaves the other names of a prefix allowed.
                is_denied |= self.decides(acl, Permission::Deny, operation)
                    && (names_one_resource(grant) || !names_one_resource(acl));
            });
            !is_denied
        })
    }

    /// Whether `acl` gives `permission` for `operation` to this host.
    fn decides(self, acl: &Acl, permission: Permission, operation: AclOperation) -> bool {
        use AclOperation::{
            All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write,
        };
        let is_covered = match (acl.operation, operation) {
            (All, _) => true,
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs) => {
                permission == Permission::Allow
            }
            (listed, requested) => listed == requested,
        };
        is_covered
            && acl.permission == permission
            && (acl.host == WILDCARD || acl.host == self.host)
    }

    /// Visits the ACLs that match the user and the resource. It may repeat an ACL, and skip those of
    /// other hosts.
    fn for_each_match(self, kind: ResourceType, name: &str, mut visit: impl FnMut(&Acl)) {
        if self.acls.len() <= SCAN_ACLS_MAX {
            return self
                .acls
                .iter()
                .filter(|acl| self.matches(acl, kind, name))
                .for_each(visit);
        }
        let mut visit_pattern = |pattern: Pattern<'_>| {
            let acls = self.starting_at(pattern);
            let mut acls = acls.take_while(|acl| acl.key().0 == pattern);
            acls.by_ref().take(SCAN_ACLS_MAX).for_each(&mut visit);
            if acls.next().is_none() {
                return;
            }
            // One pattern can list thousands of hosts.
            for host in [self.host, WILDCARD] {
                let first: Key<'_> = (pattern, Some((host, AclOperation::All, Permission::Deny)));
                let start: &dyn SortKey = &first;
                self.acls
                    .range::<dyn SortKey, _>((Bound::Included(start), Bound::Unbounded))
                    .take_while(|acl| acl.key().0 == pattern && acl.host == host)
                    .for_each(&mut visit);
            }
        };
        for user in [self.user, WILDCARD] {
            visit_pattern((user, kind, PatternType::Literal, name));
            visit_pattern((user, kind, PatternType::Literal, WILDCARD));
            // Every matching prefix that sorts before `prefix` is also a prefix of its closest
            // predecessor, so the search continues with their common prefix.
            let mut prefix = name;
            while !prefix.is_empty() {
                let pattern = (user, kind, PatternType::Prefixed, prefix);
                visit_pattern(pattern);
                prefix = common_prefix(prefix, self.previous_resource(pattern));
            }
        }
    }

    fn matches(self, acl: &Acl, kind: ResourceType, name: &str) -> bool {
        acl.resource_type == kind
            && (acl.user == self.user || acl.user == WILDCARD)
            && match acl.pattern_type {
                PatternType::Literal => acl.resource == name || acl.resource == WILDCARD,
                PatternType::Prefixed => name.starts_with(&acl.resource),
            }
    }

    fn starting_at(self, pattern: Pattern<'_>) -> impl Iterator<Item = &'a Acl> + use<'a> {
        let start: &dyn SortKey = &pattern;
        self.acls
            .range::<dyn SortKey, _>((Bound::Included(start), Bound::Unbounded))
    }

    /// The closest smaller resource name with the same user and types, or the empty string.
    fn previous_resource(self, pattern: Pattern<'_>) -> &'a str {
        let end: &dyn SortKey = &pattern;
        let mut before = self
            .acls
            .range::<dyn SortKey, _>((Bound::Unbounded, Bound::Excluded(end)));
        let (user, kind, pattern_type, _) = pattern;
        before
            .next_back()
            .filter(|acl| {
                acl.user == user && acl.resource_type == kind && acl.pattern_type == pattern_type
            })
            .map_or("", |acl| &acl.resource)
    }
}

/// Finds a prefix ACL that violates invariant 3. `sorted` must be in ascending order.
///
/// A search takes one step for each distinct length that a name has in common with smaller prefixes,
/// so `a0`, `aa0`, `aaa0` cost as much as `a`, `aa`, `aaa`. Deleting ACLs never adds a step.
pub(super) fn find_too_deep<'a>(sorted: impl Iterator<Item = &'a Acl>) -> Option<&'a Acl> {
    let mut prefixes = sorted.filter(|acl| acl.pattern_type == PatternType::Prefixed);
    let mut previous = prefixes.next()?;
    let mut lengths = Vec::new();
    prefixes.find(|&acl| {
        let previous = core::mem::replace(&mut previous, acl);
        if (&previous.user, previous.resource_type) != (&acl.user, acl.resource_type) {
            lengths.clear();
        } else if previous.resource != acl.resource {
            let common = common_prefix(&acl.resource, &previous.resource).len();
            lengths.retain(|length| *length < common);
            lengths.extend((common > 0).then_some(common));
        }
        lengths.len() >= ACL_PREFIX_DEPTH_MAX
    })
}

fn names_one_resource(acl: &Acl) -> bool {
    acl.pattern_type == PatternType::Literal && acl.resource != WILDCARD
}

fn common_prefix<'a>(text: &'a str, other: &str) -> &'a str {
    let a = text.as_bytes();
    let b = other.as_bytes();
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let mut length = 8 * words.take_while(|(a, b)| a == b).count();
    length += a[length..]
        .iter()
        .zip(&b[length..])
        .take_while(|(a, b)| a == b)
        .count();
    while !text.is_char_boundary(length) {
        length -= 1;
    }
    &text[..length]
}

/// The user, resource type, pattern type and resource name of an ACL.
type Pattern<'a> = (&'a str, ResourceType, PatternType, &'a str);

/// The fields of an ACL in their sort order. A bare pattern sorts before all of its ACLs.
type Key<'a> = (Pattern<'a>, Option<(&'a str, AclOperation, Permission)>);

/// Lets a set of owned ACLs be searched with borrowed strings.
trait SortKey {
    fn key(&self) -> Key<'_>;
}

impl SortKey for Acl {
    fn key(&self) -> Key<'_> {
        (
            (
                &self.user,
                self.resource_type,
                self.pattern_type,
                &self.resource,
            ),
            Some((&self.host, self.operation, self.permission)),
        )
    }
}

impl SortKey for Pattern<'_> {
    fn key(&self) -> Key<'_> {
        (*self, None)
    }
}

impl SortKey for Key<'_> {
    fn key(&self) -> Key<'_> {
        *self
    }
}

impl<'a> Borrow<dyn SortKey + 'a> for Acl {
    fn borrow(&self) -> &(dyn SortKey + 'a) {
        self
    }
}

impl Ord for dyn SortKey + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for dyn SortKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn SortKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for dyn SortKey + '_ {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn acl() -> impl Strategy<Value = Acl> {
        let kind = select(&[ResourceType::Topic, ResourceType::Group][..]);
        let pattern_type = select(&[PatternType::Literal, PatternType::Prefixed][..]);
        ("[ab*]", kind, pattern_type, "[aéè*]{1,3}", "[12]").prop_map(
            |(user, resource_type, pattern_type, resource, host)| Acl {
                user,
                resource_type,
                pattern_type,
                resource,
                host,
                operation: AclOperation::Read,
                permission: Permission::Allow,
            },
        )
    }

    #[test]
    fn search_skips_other_hosts() {
        let acl = |host: &str, permission| Acl {
            user: "a".into(),
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            resource: "t".into(),
            host: host.into(),
            operation: AclOperation::All,
            permission,
        };
        let hosts = (0..1_000).map(|host| alloc::format!("::{host}"));
        let mut acls: BTreeSet<Acl> = hosts.map(|host| acl(&host, Permission::Allow)).collect();
        acls.insert(acl("::900", Permission::Deny));
        for (host, is_allowed) in [("::800", true), ("::900", false), ("::5000", false)] {
            let search = AclSearch {
                acls: &acls,
                user: "a",
                host,
            };
            assert_eq!(
                search.allows(AclOperation::Read, ResourceType::Topic, "t"),
                is_allowed
            );
            let mut visits = 0;
            search.for_each_match(ResourceType::Topic, "t", |_| visits += 1);
            assert!(visits <= SCAN_ACLS_MAX + 2);
        }
    }

    proptest! {
        #[test]
        fn common_prefix_ends_at_the_first_different_character(common in "[aé]{0,30}", rest in "a{0,20}") {
            let [a, b] = ['é', 'è'].map(|character| alloc::format!("{common}{character}{rest}"));
            prop_assert_eq!(common_prefix(&a, &b), &common);
        }

        #[test]
        fn search_finds_the_same_acls_as_a_scan(
            acls in proptest::collection::btree_set(acl(), SCAN_ACLS_MAX + 1..150),
            name in "[aéè*]{0,4}",
        ) {
            let search = AclSearch { acls: &acls, user: "a", host: "1" };
            let mut found = BTreeSet::new();
            search.for_each_match(ResourceType::Topic, &name, |acl| {
                found.insert(acl.clone());
            });
            let scanned = acls.iter().filter(|acl| search.matches(acl, ResourceType::Topic, &name));
            prop_assert_eq!(found, scanned.cloned().collect::<BTreeSet<_>>());
        }
    }
}
