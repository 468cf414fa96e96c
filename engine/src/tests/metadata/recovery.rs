//! Recovery of the metadata after the loss of a majority.

use alloc::vec::Vec;

use super::elections::{PARTITION, assignment, image, log};
use super::{BROKER, apply_all, sequential_ids};
use crate::controller::{bump_producer_epoch, grant_producer_ids};
use crate::ids::{BrokerId, ClusterId, Producer, ProducerEpoch, TenantId};
use crate::metadata::recovery::{LEADER_EPOCH_GAP, RecoveryRequest};
use crate::metadata::{Image, MetadataRecord};
use crate::time::Wall;

fn recover(image: &Image, survivors: &[u32]) -> Image {
    let request = RecoveryRequest {
        time: Wall(1),
        operator: "root".into(),
        reason: "fire".into(),
        previous_cluster: ClusterId([1; 16]),
        cluster: ClusterId([2; 16]),
        survivors: survivors.iter().copied().map(BrokerId).collect(),
    };
    let recovered = image
        .clone()
        .recover(request, 7, &mut sequential_ids())
        .unwrap();
    // Decoding recomputes the per-core replica counts.
    let decoded = Image::decode_snapshot(&recovered.encode_snapshot());
    assert_eq!(decoded.unwrap(), recovered);
    recovered
}

#[test]
fn only_partitions_without_a_quorum_change_voters() {
    let mut image = image(3);
    let reassignment = MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: assignment(4),
        replaces: Some(log(3)),
    };
    apply_all(&mut image, &[reassignment]);
    for (survivors, expected, unclean_and_offline) in [
        (&[1, 2][..], &[1, 2, 3][..], (0, 0)),
        (&[2], &[2], (1, 0)),
        (&[2, 4], &[2], (1, 0)),
        (&[4], &[4], (1, 0)),
        (&[5], &[1, 2, 3], (0, 1)),
    ] {
        let recovered = recover(&image, survivors);
        let partition = recovered.partition(PARTITION).unwrap();
        let voters = partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.any());
        assert_eq!(
            voters.map(|voter| voter.broker.0).collect::<Vec<_>>(),
            expected
        );
        assert_eq!(partition.replication_factor(), 3, "{survivors:?}");
        assert_eq!(partition.leader_epoch.0, LEADER_EPOCH_GAP);
        let audit = &recovered.recoveries()[0];
        assert_eq!(
            (audit.unclean_partitions, audit.offline_partitions),
            unclean_and_offline
        );
    }
}

#[test]
fn producer_ids_and_epochs_missed_by_the_survivor_are_not_reissued() {
    let grant = |image: &mut Image| {
        let id = image.next_producer_id();
        apply_all(image, &grant_producer_ids(image, BROKER, 1 << 40).unwrap());
        Producer {
            id,
            epoch: ProducerEpoch::ZERO,
        }
    };
    let mut majority = image(3);
    let known = grant(&mut majority);
    let mut recovered = recover(&majority, &[1]);
    let missed = grant(&mut majority);
    let new = grant(&mut recovered);
    assert!(new.id >= majority.next_producer_id());
    let bumped = [known, missed, new].map(|producer| {
        bump_producer_epoch(&recovered, TenantId::ZERO, producer)
            .unwrap()
            .is_some()
    });
    assert_eq!(bumped, [false, false, true]);
}
