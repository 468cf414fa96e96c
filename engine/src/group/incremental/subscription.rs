//! Resolves subscribed names and patterns to topics.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use minicbor::{Decode, Encode};
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::syntax;

use super::consumer_protocol::NamedPartitions;
use super::member::{Profile, by_topic};
use super::{Partitions, check_partition_count};
use crate::group::progress::Positions;
use crate::ids::TopicId;
use crate::metadata::{Image, OFFSETS_TOPIC, Topic};
use crate::rejection::Rejection;
use crate::tenant::{AccessPolicy, Action, Authorizer, Principal, TopicAccess};

/// Limits on a pattern's text, nesting depth and compiled size.
const PATTERN_BYTES_MAX: usize = 4_096;
const PATTERN_DEPTH_MAX: u32 = 32;
const AUTOMATON_BYTES_MAX: usize = 256 << 10;

/// The matching work of one heartbeat, as automaton states times bytes of topic names.
const SCAN_STEPS_MAX: usize = 1_000_000;

/// The cluster metadata with which a coordinator handles a request.
#[derive(Clone, Copy, Debug)]
pub struct GroupMetadata<'a> {
    /// The current image.
    pub image: &'a Image,
    /// Must change whenever topics, partition counts or permissions change.
    pub version: u64,
}

#[derive(Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct SubscribedTopic {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub partitions: u32,
    /// The partitions whose sources the group has not drained.
    #[cbor(n(2), skip_if = "BTreeSet::is_empty")]
    pub withheld: BTreeSet<u32>,
}

pub(super) type Topics = BTreeMap<TopicId, SubscribedTopic>;

/// The topics and the memory that are available to a group during one request.
pub(super) struct Scope<'a> {
    pub metadata: GroupMetadata<'a>,
    pub tenant: &'a str,
    pub config: &'a crate::metadata::GroupConfig,
    pub bytes_max: usize,
    /// `None` for a share group, whose retry logs enforce draining.
    pub positions: Option<Positions<'a>>,
}

impl Scope<'_> {
    fn topic(&self, name: &str) -> Option<&Topic> {
        let topic = self.metadata.image.topic_named(self.tenant, name);
        topic.filter(|topic| !topic.internal || name == OFFSETS_TOPIC)
    }

    /// The existing topics that the members subscribe to.
    pub(super) fn resolve<'p>(
        &self,
        profiles: impl Iterator<Item = &'p Profile>,
    ) -> Result<Topics, Rejection> {
        let mut names = BTreeSet::new();
        names.extend(profiles.flat_map(Profile::subscribed));
        let entry = |topic: &Topic| {
            (
                topic.id,
                SubscribedTopic {
                    name: topic.name.clone(),
                    partitions: topic.partition_count(),
                    withheld: (self.positions.map(|positions| positions.undrained(topic)))
                        .unwrap_or_default(),
                },
            )
        };
        let topics = names
            .into_iter()
            .filter_map(|name: &String| self.topic(name))
            .map(entry)
            .collect();
        check_partition_count(&topics).map(|()| topics)
    }

    /// Resolves partitions, and omits those that do not exist.
    pub(super) fn partitions(&self, named: NamedPartitions) -> Partitions {
        by_topic::flatten(named.into_iter().filter_map(|(name, mut indexes)| {
            let topic = self.topic(&name)?;
            indexes.retain(|index| *index < topic.partition_count());
            Some((topic.id, indexes))
        }))
    }
}

/// The progress of matching a member's pattern against the tenant's topics, which may take several heartbeats.
#[derive(Clone, Debug, Default)]
pub(super) struct PatternScan {
    /// The [`GroupMetadata::version`] at the start of the latest scan.
    version: Option<u64>,
    /// The name at which an incomplete scan continues.
    next: Option<String>,
}

impl PatternScan {
    pub(super) fn is_incomplete(&self) -> bool {
        self.next.is_some()
    }

    /// Updates `profile.matched` for the next range of topics, unless it is up to date.
    pub(super) fn advance(
        &mut self,
        profile: &mut Profile,
        principal: Option<&Principal>,
        scope: &Scope<'_>,
    ) -> Result<(), Rejection> {
        let GroupMetadata { image, version } = scope.metadata;
        let Some(pattern) = &profile.pattern else {
            profile.matched.clear();
            return Ok(());
        };
        if self.next.is_none() && self.version.replace(version) == Some(version) {
            return Ok(());
        }
        let mut pattern = Pattern::anchored(pattern)?;
        // The service layer has already rejected untrusted anonymous clients and stale credentials.
        let policy = AccessPolicy {
            trusts_anonymous: true,
            is_stale: false,
        };
        let principal = principal.ok_or(Rejection::TopicAuthorizationFailed)?;
        let authorizer = Authorizer::new(image.registry(), principal, policy);
        // Credentials that were revoked after that check must not cause an empty result to be stored.
        authorizer
            .check(Action::DescribeBrokers)
            .map_err(|_| Rejection::CoordinatorLoading)?;
        let first = self.next.take().unwrap_or_default();
        let mut unscanned = profile.matched.split_off(&first);
        let mut steps = 0;
        for topic in image
            .topics_of(scope.tenant)
            .filter(|topic| !topic.internal && topic.name >= first)
        {
            if steps > SCAN_STEPS_MAX {
                profile
                    .matched
                    .append(&mut unscanned.split_off(&topic.name));
                self.next = Some(topic.name.clone());
                break;
            }
            steps += pattern.regex.get_nfa().states().len() * topic.name.len();
            if pattern.matches(&topic.name)
                && authorizer
                    .check(Action::Topic(TopicAccess::Describe, &topic.name))
                    .is_ok()
            {
                profile.matched.insert(topic.name.clone());
            }
        }
        Ok(())
    }
}

/// A client's RE2 expression, which must match a whole name.
#[derive(Debug)]
pub struct Pattern {
    regex: PikeVM,
    cache: Cache,
}

impl Pattern {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// [`Rejection::InvalidRegularExpression`] if it is malformed or too large.
    pub fn new(pattern: &str) -> Result<Self, Rejection> {
        validate_pattern(pattern)?;
        Self::anchored(pattern)
    }

    fn anchored(pattern: &str) -> Result<Self, Rejection> {
        let regex = compile(&format!("^(?:{pattern})$"))?;
        let cache = regex.create_cache();
        Ok(Self { regex, cache })
    }

    /// Whether the pattern matches the bytes of `name`.
    pub fn matches(&mut self, name: &str) -> bool {
        self.regex.is_match(&mut self.cache, name)
    }
}

/// Checks a pattern before it is anchored, which could balance its parentheses.
pub(super) fn validate_pattern(pattern: &str) -> Result<(), Rejection> {
    // RE2 lacks these flags. `u` enables Unicode case folding, whose cost is not limited, and `x` could hide it.
    let has_unsupported_flag = pattern.split("(?").skip(1).any(|group| {
        let mut flags = group
            .bytes()
            .take_while(|byte| byte.is_ascii_alphabetic() || *byte == b'-');
        flags.any(|flag| matches!(flag, b'u' | b'x'))
    });
    if pattern.len() > PATTERN_BYTES_MAX || has_unsupported_flag {
        return Err(Rejection::InvalidRegularExpression);
    }
    compile(pattern).map(drop)
}

/// Topic names are ASCII, so Unicode support is not needed.
fn compile(pattern: &str) -> Result<PikeVM, Rejection> {
    let syntax = syntax::Config::new()
        .unicode(false)
        .utf8(false)
        .nest_limit(PATTERN_DEPTH_MAX);
    let automaton = thompson::Config::new()
        .utf8(false)
        .which_captures(WhichCaptures::Implicit)
        .nfa_size_limit(Some(AUTOMATON_BYTES_MAX));
    let compiled = PikeVM::builder()
        .syntax(syntax)
        .thompson(automaton)
        .build(pattern);
    compiled.map_err(|_| Rejection::InvalidRegularExpression)
}
