//! Random schedules of members of every protocol, with lost responses, failed appends and failovers. No
//! two members ever consume the same partition, and without faults all partitions are consumed.

use proptest::prelude::*;

use super::incremental::{flatten, owning};
use super::*;
use crate::group::incremental::{decode_assignment, encode_assignment};
use crate::metadata::GroupType;

type Partitions = BTreeSet<PartitionId>;

/// A version 1 subscription to `t` and `u`, without the owned partitions.
const SUBSCRIPTION: &[u8] = b"\0\x01\0\0\0\x02\0\x01t\0\x01u\0\0\0\0";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Kind {
    #[default]
    Heartbeat,
    Http,
    Eager,
    Cooperative,
}

#[derive(Debug, Default)]
struct Client {
    kind: Kind,
    id: String,
    epoch: u32,
    must_join: bool,
    /// The assignments for the next request, if that is a sync.
    sync: Option<Vec<(String, Bytes)>>,
    assigned: Partitions,
    /// Includes partitions that the client has yet to revoke.
    consuming: Partitions,
    pending: Option<RequestId>,
}

fn all_partitions(image: &Image) -> Partitions {
    image
        .topics()
        .flat_map(|topic| topic.iter().map(|(id, _)| id))
        .collect()
}

fn encode(partitions: &Partitions, image: &Image) -> Bytes {
    let entry = |id: &PartitionId| TopicAssignment {
        topic: id.topic,
        name: image.topic(id.topic).unwrap().name.clone(),
        partitions: vec![id.partition.0],
    };
    encode_assignment(&partitions.iter().map(entry).collect::<Vec<_>>())
}

fn decode(bytes: &[u8], image: &Image) -> Partitions {
    let entry = |(name, partitions): (String, _)| TopicAssignment {
        topic: image.topic_named("default", &name).unwrap().id,
        name,
        partitions,
    };
    flatten(
        &decode_assignment(bytes)
            .unwrap()
            .0
            .into_iter()
            .map(entry)
            .collect::<Vec<_>>(),
    )
}

/// A round-robin assignment that withholds the partitions that another member owns (KIP-429).
fn assign(joined: &Joined, image: &Image) -> Vec<(String, Bytes)> {
    let owned = |metadata: &Bytes| decode(&metadata[SUBSCRIPTION.len() - 2..], image);
    let all_owned: Partitions = joined
        .members
        .iter()
        .flat_map(|member| owned(&member.metadata))
        .collect();
    let assignments = joined.members.iter().enumerate().map(|(index, member)| {
        let target: Partitions = all_partitions(image)
            .into_iter()
            .skip(index)
            .step_by(joined.members.len())
            .collect();
        (
            member.member_id.clone(),
            encode(&(&target - &(&all_owned - &owned(&member.metadata))), image),
        )
    });
    assignments.collect()
}

impl Client {
    fn reset(&mut self) {
        *self = Self {
            kind: self.kind,
            ..Self::default()
        };
    }

    fn revoke(&mut self) {
        self.must_join |= self.consuming != self.assigned;
        self.consuming.clone_from(&self.assigned);
    }

    fn disconnect(&mut self, harness: &mut Harness) {
        if let Some(id) = self.pending.take() {
            harness.coordinator.cancel(id, harness.now);
            self.must_join = true;
        }
    }

    fn leave(&mut self, harness: &mut Harness) {
        self.disconnect(harness);
        harness.send("g", leave(&self.id));
        self.reset();
    }

    fn request(&mut self, image: &Image) -> GroupAction {
        let fence = MemberFence {
            generation: Generation(self.epoch),
            member_id: self.id.clone(),
            instance_id: None,
        };
        if self.kind == Kind::Heartbeat {
            return GroupAction::MemberHeartbeat(
                owning(&self.id, self.epoch as i32, &self.consuming).into(),
            );
        } else if let Some(assignments) = self.sync.take() {
            return sync(&fence, assignments);
        } else if self.epoch > 0 && !self.must_join {
            return GroupAction::Heartbeat(fence);
        }
        if self.kind != Kind::Cooperative {
            self.assigned.clear();
        }
        self.revoke();
        let mut request = if self.epoch == 0 {
            join(&self.id)
        } else {
            rejoin(&self.id)
        };
        request.protocols[0].1 = [SUBSCRIPTION, &encode(&self.consuming, image)[2..]]
            .concat()
            .into();
        match self.kind {
            Kind::Http => GroupAction::JoinIncrementally(request),
            _ => GroupAction::Join(request),
        }
    }

    /// Sends the next request or handles the response.
    fn step(&mut self, harness: &mut Harness) {
        if self.id.is_empty() {
            self.id = harness.request_count.to_string();
        }
        let Some(id) = self.pending else {
            let action = self.request(&harness.image);
            self.pending = Some(harness.send("g", action));
            return;
        };
        let Some(response) = harness.responses.remove(&id) else {
            return;
        };
        self.pending = None;
        match response {
            Ok(GroupResponse::MemberHeartbeat(status)) => {
                self.epoch = status.member_epoch as u32;
                self.assigned = flatten(&status.assignment.unwrap());
            }
            Ok(GroupResponse::Join(JoinOutcome::Joined(joined))) => {
                self.epoch = joined.generation.0;
                self.must_join = false;
                self.sync = Some(assign(&joined, &harness.image));
            }
            Ok(GroupResponse::Sync(Synced { assignment, .. })) => {
                self.assigned = decode(&assignment, &harness.image)
            }
            Ok(_) => {}
            Err(Rejection::UnknownMember) => self.reset(),
            Err(
                Rejection::RebalanceInProgress
                | Rejection::IllegalGeneration(_)
                | Rejection::CoordinatorLoading
                | Rejection::CoordinatorUnavailable,
            ) => self.must_join = true,
            Err(other) => panic!("{other:?}: {self:?}"),
        }
        self.consuming.extend(&self.assigned);
    }
}

/// Checks single ownership, and returns the partitions that members consume.
fn check(harness: &Harness, clients: &[Client]) -> Partitions {
    let mut consumed = Partitions::new();
    for group in harness.coordinator.groups.values() {
        assert_eq!(group.bytes, group.count_bytes());
        let members = group.describe().members;
        for client in clients
            .iter()
            .filter(|client| members.iter().any(|member| member.member_id == client.id))
        {
            assert!(
                client
                    .consuming
                    .iter()
                    .all(|partition| consumed.insert(*partition)),
                "{clients:?}\n{group:?}"
            );
        }
    }
    consumed
}

fn converge(harness: &mut Harness, clients: &mut [Client], expected: GroupType) {
    for _ in 0..150 {
        for client in &mut *clients {
            client.revoke();
            client.step(harness);
        }
        check(harness, clients);
        harness.commit_all();
        harness.advance_ms(500);
    }
    let group = harness.describe("g");
    assert_eq!(
        (group.state, group.group_type, group.members.len()),
        (GroupState::Stable, expected, clients.len())
    );
    assert_eq!(check(harness, clients), all_partitions(&harness.image));
    assert!(clients.iter().all(|client| !client.consuming.is_empty()));
}

proptest! {
    #[test]
    fn mixed_members_never_share_a_partition(
        phases in prop::collection::vec((3..7_usize, prop::collection::vec((0..100_u8, 0..60_usize), 200)), 4),
    ) {
        use Kind::{Cooperative, Eager, Heartbeat, Http};
        let mut harness = Harness::with_topic(7);
        harness.settings.snapshot_interval_bytes = 2_000;
        harness.auto_commit = false;
        let kinds = [Cooperative, Eager, Cooperative, Heartbeat, Http, Heartbeat];
        let mut clients = kinds.map(|kind| Client { kind, ..Client::default() });
        for (active, steps) in phases {
            clients[active..].iter_mut().for_each(|client| client.leave(&mut harness));
            for (choice, number) in steps {
                let client = &mut clients[number % active];
                match choice {
                    0 => {
                        harness.restart();
                        clients.iter_mut().for_each(|client| client.disconnect(&mut harness));
                    }
                    1 => _ = harness.fail_one(Rejection::Overloaded),
                    2 => client.leave(&mut harness),
                    3 | 4 => client.disconnect(&mut harness),
                    5 if number < 10 && harness.image.topics().count() == 1 => harness.create_topic("u", 3),
                    5..9 => harness.advance_ms(100 * number as u64),
                    9..17 => client.revoke(),
                    17..35 => _ = harness.commit_one(),
                    _ => client.step(&mut harness),
                }
                check(&harness, &clients);
            }
        }
        converge(&mut harness, &mut clients, GroupType::Consumer);
        clients[3..].iter_mut().for_each(|client| client.leave(&mut harness));
        converge(&mut harness, &mut clients[..3], GroupType::Classic);
    }
}
