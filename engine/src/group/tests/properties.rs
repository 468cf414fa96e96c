//! Property test: after any sequence of operations, replaying the log reproduces the visible state.

use proptest::prelude::*;

use super::*;
use crate::group::id::GroupId;

/// A random operation. Indexes are reduced modulo the number of candidates.
#[derive(Clone, Debug)]
enum Step {
    Join {
        group: u8,
        instance: Option<u8>,
        required: bool,
    },
    Rejoin {
        group: u8,
        member: u8,
        changed: bool,
    },
    Sync {
        group: u8,
        member: u8,
    },
    Rebalance {
        group: u8,
    },
    Heartbeat {
        group: u8,
        member: u8,
    },
    Leave {
        group: u8,
        member: u8,
    },
    Commit {
        group: u8,
        member: Option<u8>,
        topic: u8,
        offset: u16,
    },
    Delete {
        group: u8,
    },
    DeleteOffsets {
        group: u8,
        topic: u8,
    },
    PurgeTopic {
        topic: u8,
    },
    Cancel {
        request: u8,
    },
    CommitAppends {
        count: u8,
    },
    FailAppend,
    AdvanceTime {
        ms: u32,
    },
    Snapshot,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let number = any::<u8>;
    prop_oneof![
        6 => (number(), proptest::option::of(0_u8..3), any::<bool>())
            .prop_map(|(group, instance, required)| Step::Join { group, instance, required }),
        6 => (number(), number(), any::<bool>())
            .prop_map(|(group, member, changed)| Step::Rejoin { group, member, changed }),
        8 => (number(), number()).prop_map(|(group, member)| Step::Sync { group, member }),
        4 => number().prop_map(|group| Step::Rebalance { group }),
        3 => (number(), number()).prop_map(|(group, member)| Step::Heartbeat { group, member }),
        2 => (number(), number()).prop_map(|(group, member)| Step::Leave { group, member }),
        8 => (number(), proptest::option::weighted(0.7, number()), number(), any::<u16>())
            .prop_map(|(group, member, topic, offset)| Step::Commit { group, member, topic, offset }),
        1 => number().prop_map(|group| Step::Delete { group }),
        1 => (number(), number()).prop_map(|(group, topic)| Step::DeleteOffsets { group, topic }),
        1 => number().prop_map(|topic| Step::PurgeTopic { topic }),
        1 => number().prop_map(|request| Step::Cancel { request }),
        16 => number().prop_map(|count| Step::CommitAppends { count }),
        2 => Just(Step::FailAppend),
        4 => (0_u32..40_000).prop_map(|ms| Step::AdvanceTime { ms }),
        1 => Just(Step::Snapshot),
        1 => Just(Step::Restart),
    ]
}

/// Wraps the harness with the clients' view of each group, and checks invariants.
struct Model {
    harness: Harness,
    pending: BTreeMap<RequestId, PendingRequest>,
    /// The fences that members have received, per group, oldest first.
    fences: BTreeMap<String, Vec<MemberFence>>,
    /// The generations that any member has received, per group.
    seen_generations: BTreeMap<String, BTreeSet<Generation>>,
    /// The latest generation in which a member received an assignment, per group.
    assigned: BTreeMap<String, Generation>,
    /// The member that last joined successfully, per group and instance id.
    holders: BTreeMap<(String, String), String>,
}

/// A request whose response has not been checked yet.
struct PendingRequest {
    group: String,
    generation: Generation,
    /// Whether this is a commit from a member that was already stale when it sent the request.
    is_stale: bool,
}

impl Model {
    fn new(harness: Harness) -> Self {
        Self {
            harness,
            pending: BTreeMap::new(),
            fences: BTreeMap::new(),
            seen_generations: BTreeMap::new(),
            assigned: BTreeMap::new(),
            holders: BTreeMap::new(),
        }
    }

    fn group(number: u8) -> String {
        format!("g{}", number % 2)
    }

    /// Picks one of the most recently issued fences.
    fn member(&self, group: &str, number: u8) -> MemberFence {
        let fences = self.fences.get(group).map_or(&[][..], Vec::as_slice);
        let recent = fences.len().clamp(1, 6);
        let fence = fences.iter().rev().nth(usize::from(number) % recent);
        fence.cloned().unwrap_or(MemberFence {
            generation: Generation(1),
            member_id: "unknown".to_string(),
            instance_id: None,
        })
    }

    fn is_stale(&self, group: &str, fence: &MemberFence) -> bool {
        let newer = self
            .assigned
            .get(group)
            .is_some_and(|newest| fence.generation < *newest);
        let replaced = fence.instance_id.clone().is_some_and(|instance| {
            let holder = self.holders.get(&(group.to_string(), instance));
            holder.is_some_and(|holder| *holder != fence.member_id)
        });
        newer || replaced
    }

    fn send(&mut self, group: &str, action: GroupAction) {
        let (generation, is_stale) = match &action {
            GroupAction::Sync(sync) => (sync.fence.generation, false),
            GroupAction::Commit(commit) => {
                let fence = commit.fence.as_ref();
                let is_stale = fence.is_some_and(|fence| self.is_stale(group, fence));
                (Generation::ZERO, is_stale)
            }
            _ => (Generation::ZERO, false),
        };
        let id = self.harness.send(group, action);
        let request = PendingRequest {
            group: group.to_string(),
            generation,
            is_stale,
        };
        self.pending.insert(id, request);
        self.check_responses();
    }

    /// Checks new responses and updates the model.
    fn check_responses(&mut self) {
        for id in core::mem::take(&mut self.harness.response_order) {
            let Some(response) = self.harness.responses.remove(&id) else {
                continue;
            };
            let request = self.pending.remove(&id).unwrap();
            let Ok(response) = response else {
                continue;
            };
            let group = request.group;
            let fences = self.fences.entry(group.clone()).or_default();
            match response {
                GroupResponse::Join(JoinOutcome::MemberIdRequired(member_id)) => {
                    fences.push(MemberFence {
                        generation: Generation::ZERO,
                        member_id,
                        instance_id: None,
                    })
                }
                GroupResponse::Join(JoinOutcome::Joined(joined)) => {
                    // A restart may restore the last committed generation, but a new generation
                    // must exceed all earlier ones.
                    let seen_generations = self.seen_generations.entry(group.clone()).or_default();
                    let newest = seen_generations.last().copied().unwrap_or_default();
                    let is_new = seen_generations.insert(joined.generation);
                    assert!(
                        !is_new || joined.generation > newest,
                        "a new generation is lower than an earlier one"
                    );
                    let instance = joined
                        .member_id
                        .split_once('+')
                        .map(|(_, instance)| instance);
                    fences.push(fence(&joined, instance));
                    if let Some(instance) = instance {
                        let key = (group, instance.to_string());
                        self.holders.insert(key, joined.member_id);
                    }
                }
                GroupResponse::Sync(_) => {
                    let newest = self.assigned.entry(group).or_default();
                    *newest = request.generation.max(*newest);
                }
                GroupResponse::Commit(results) => {
                    let stored = results.iter().any(|(_, result)| result.is_ok());
                    assert!(
                        !(request.is_stale && stored),
                        "a stale member committed an offset"
                    );
                }
                _ => {}
            }
        }
        // A deleted group starts from scratch, with different member ids.
        let groups = &self.harness.coordinator.groups;
        let exists = |group: &String| groups.contains_key(&GroupId::new(TenantId::ZERO, group));
        self.seen_generations.retain(|group, _| exists(group));
        self.assigned.retain(|group, _| exists(group));
        self.holders.retain(|(group, _), _| exists(group));
    }

    /// Makes every member rejoin and sync.
    fn rebalance(&mut self, number: usize, group: &str) {
        let members = self.harness.describe(group).members;
        for member in &members {
            let join = Join {
                member_id: member.member_id.clone(),
                instance_id: member.instance_id.clone(),
                rebalance_timeout_ms: 15_000,
                ..static_join("unused", "")
            };
            self.send(group, GroupAction::Join(join));
        }
        self.harness.commit_all();
        self.harness.advance_ms(60);
        self.check_responses();
        for member in self.harness.describe(group).members {
            self.sync(number, group, |fence| fence.member_id == member.member_id);
        }
    }

    fn sync(&mut self, number: usize, group: &str, is_caller: impl Fn(&MemberFence) -> bool) {
        let fences = self.fences.get(group).cloned().unwrap_or_default();
        let Some(caller) = fences.iter().rev().find(|fence| is_caller(fence)) else {
            return;
        };
        let text = Bytes::from(format!("assigned in step {number}"));
        let assignments = fences
            .iter()
            .map(|fence| (fence.member_id.clone(), text.clone()));
        self.send(group, sync(caller, assignments.collect()));
    }

    fn apply(&mut self, number: usize, step: &Step) {
        match step {
            Step::Join {
                group,
                instance,
                required,
            } => {
                let name = match instance {
                    None => format!("m{number}"),
                    Some(instance) => format!("m{number}+i{instance}"),
                };
                let join = Join {
                    instance_id: instance.map(|instance| format!("i{instance}")),
                    member_id_required: *required,
                    rebalance_timeout_ms: 15_000,
                    ..vary_protocols(static_join(&name, ""), number, *required)
                };
                self.send(&Self::group(*group), GroupAction::Join(join));
            }
            Step::Rejoin {
                group,
                member,
                changed,
            } => {
                let group = Self::group(*group);
                let fence = self.member(&group, *member);
                let join = Join {
                    member_id: fence.member_id,
                    instance_id: fence.instance_id,
                    ..vary_protocols(static_join("unused", ""), number, *changed)
                };
                self.send(&group, GroupAction::Join(join));
            }
            Step::Sync { group, member } => {
                let group = Self::group(*group);
                let caller = self.member(&group, *member);
                self.sync(number, &group, |fence| *fence == caller);
            }
            Step::Rebalance { group } => self.rebalance(number, &Self::group(*group)),
            Step::Heartbeat { group, member } => {
                let group = Self::group(*group);
                let fence = self.member(&group, *member);
                self.send(&group, GroupAction::Heartbeat(fence));
            }
            Step::Leave { group, member } => {
                let group = Self::group(*group);
                let id = self.member(&group, *member).member_id;
                self.send(&group, leave(&id));
            }
            Step::Commit {
                group,
                member,
                topic,
                offset,
            } => {
                let group = Self::group(*group);
                let fence = member.map(|member| self.member(&group, member));
                let target = partition(topic % 3, u32::from(*topic) / 64);
                let action = commit(fence.as_ref(), target, u64::from(*offset));
                self.send(&group, action);
            }
            Step::Delete { group } => self.send(&Self::group(*group), GroupAction::DeleteGroup),
            Step::DeleteOffsets { group, topic } => {
                let partitions = vec![partition(topic % 3, 0), partition(topic % 3, 1)];
                self.send(
                    &Self::group(*group),
                    GroupAction::DeleteOffsets(partitions, None),
                );
            }
            Step::PurgeTopic { topic } => {
                let mut out = Vec::new();
                let topic = topic_id(topic % 3);
                self.harness
                    .coordinator
                    .purge_topic(topic, self.harness.now, &mut out);
                self.harness.apply_effects(out);
            }
            Step::Cancel { request } => {
                let count = self.pending.len().max(1);
                let id = self
                    .pending
                    .keys()
                    .nth(usize::from(*request) % count)
                    .copied();
                if let Some(id) = id {
                    self.harness.coordinator.cancel(id, self.harness.now);
                }
            }
            Step::CommitAppends { count } => {
                for _ in 0..*count % 8 {
                    self.harness.commit_one();
                }
            }
            Step::FailAppend => drop(self.harness.fail_one(Rejection::PolicyViolation)),
            Step::AdvanceTime { ms } => self.harness.advance_ms(u64::from(*ms)),
            Step::Snapshot => self.harness.begin_snapshot(),
            Step::Restart => {
                self.harness.restart();
                self.pending.clear();
            }
        }
        self.check_responses();
        self.check_invariants();
    }

    fn check_invariants(&mut self) {
        let coordinator = &self.harness.coordinator;
        let mut bytes = 0;
        for (id, group) in &coordinator.groups {
            assert_eq!(group.bytes, group.count_bytes(), "{id:?}");
            bytes += group.bytes;
            let joining = group
                .members
                .values()
                .filter(|member| member.pending_join.is_some());
            assert_eq!(group.joining, joining.count());
            for (instance, holder) in &group.instances {
                assert_eq!(group.members[holder].instance_id.as_ref(), Some(instance));
            }
            let static_members = group
                .members
                .values()
                .filter(|member| member.instance_id.is_some());
            assert_eq!(group.instances.len(), static_members.count());
            if !group.members.is_empty() {
                let shared = group
                    .protocol_counts
                    .values()
                    .any(|count| *count == group.members.len());
                assert!(shared, "members of {id:?} share no protocol");
                assert!(
                    group
                        .leader
                        .as_ref()
                        .is_some_and(|leader| group.members.contains_key(leader))
                );
            }
            assert_eq!(
                group.members.is_empty(),
                group.phase == rebalance::Phase::Empty
            );
            assert!(
                group.scheduled_wake.is_some() || group.appends_in_flight > 0,
                "{id:?} has no timer and no append in flight"
            );
        }
        assert_eq!(coordinator.bytes, bytes);
        let scheduled = coordinator
            .groups
            .values()
            .filter(|group| group.scheduled_wake.is_some());
        assert_eq!(coordinator.wakes.len(), scheduled.count());
        let requests = coordinator.requests_waiting();
        assert!(requests <= self.pending.len());
    }
}

/// Varies the protocols so that members are usually, but not always, compatible.
fn vary_protocols(join: Join, number: usize, changed: bool) -> Join {
    match (changed, number % 3) {
        (false, _) => join,
        (true, 0) => with_protocols(join, &["sticky"]),
        (true, 1) => with_protocols(join, &["range", "sticky"]),
        (true, _) => with_protocols(join, &["sticky", "range", "sticky"]),
    }
}

impl Harness {
    /// Formats the description and offsets of every group.
    pub(super) fn dump_state(&mut self) -> Vec<String> {
        let names: Vec<String> = self
            .coordinator
            .groups
            .keys()
            .map(|id| id.name.to_string())
            .collect();
        let mut all = Vec::new();
        for name in names {
            let stored = GroupDescription {
                standalone_idle_ms: None,
                ..self.describe(&name)
            };
            all.push(format!("{name}: {stored:?} {:?}", self.offsets(&name)));
        }
        all
    }

    /// Formats the offsets of every group, and the description of each group that is not in
    /// `rebalancing`.
    fn dump_durable_state(&mut self, rebalancing: &[String]) -> Vec<String> {
        let all = self.dump_state();
        let names: Vec<String> = self
            .coordinator
            .groups
            .keys()
            .map(|id| id.name.to_string())
            .collect();
        let mut durable = Vec::new();
        for (name, description) in names.into_iter().zip(all) {
            let offsets = self.offsets(&name);
            if !rebalancing.contains(&name) {
                durable.push(description);
            } else if !offsets.is_empty() {
                durable.push(format!("{name}: {offsets:?}"));
            }
        }
        durable
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn replay_equals_live_state(steps in proptest::collection::vec(step(), 1..120)) {
        let mut harness = Harness::with_settings(Settings {
            initial_rebalance_delay_ms: 50,
            snapshot_part_bytes: 100,
            snapshot_interval_bytes: 2_000,
            ..Settings::default()
        });
        harness.auto_commit = false;
        let mut model = Model::new(harness);
        for (number, step) in steps.iter().enumerate() {
            model.apply(number, step);
        }
        // Commit all in-flight appends and let failed ones be retried, then replay the log into a
        // new coordinator.
        model.harness.commit_all();
        for _ in 0..5 {
            model.harness.advance_ms(1_001);
            model.harness.commit_all();
        }
        model.check_responses();
        model.check_invariants();
        let rebalancing: Vec<String> = model.harness.coordinator.groups.iter()
            .filter(|(_, group)| matches!(
                group.phase,
                rebalance::Phase::PreparingRebalance { .. } | rebalance::Phase::CompletingRebalance
            ) || group.recorded.is_none())
            .map(|(id, _)| id.name.to_string())
            .collect();
        let live = model.harness.dump_durable_state(&rebalancing);
        let newest = model.harness.log_start_offset;
        for start in [newest, newest.saturating_sub(1), newest / 2, 0] {
            model.harness.log_start_offset = start;
            model.harness.restart();
            let replayed = model.harness.dump_durable_state(&rebalancing);
            prop_assert_eq!(&live, &replayed);
        }
    }
}
