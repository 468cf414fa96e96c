//! `GET /v1/cluster/partitions`: the broker and core of every replica. It reads only metadata, so
//! unlike the description of a topic, it does not wait for unavailable partitions.

use corelog_api::cluster as api;
use corelog_engine::health::ClusterView;
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::{Image, Topic, qualified_name};

use super::{HttpResponse, Listed, Page};

/// A page ends with the topic that brings it to this many partitions.
const PAGE_PARTITIONS: usize = 5_000;

fn topic_placement(
    image: &Image,
    view: &ClusterView,
    name: String,
    topic: &Topic,
) -> api::TopicPlacement {
    let partitions = topic.iter().map(|(id, partition)| {
        let replicas = partition
            .replicas
            .iter()
            .map(|replica| api::ReplicaPlacement {
                broker: replica.broker.get(),
                core: replica.core.get(),
                in_sync: view.is_in_sync(image, id, partition, replica),
            });
        api::PartitionPlacement {
            leader: view.active_leader(image, id, partition).map(BrokerId::get),
            replicas: replicas.collect(),
            pinned: partition.pinned,
        }
    });
    api::TopicPlacement {
        name,
        internal: topic.internal,
        partitions: partitions.collect(),
    }
}

/// Returns one page of the topics of all tenants, including internal topics, sorted by name.
pub fn placement_response(image: &Image, view: &ClusterView, page: &Page) -> HttpResponse {
    let mut remaining: Vec<_> = image
        .topics()
        .map(|topic| (qualified_name(topic), topic))
        .filter(|(name, _)| Some(&**name) > page.after.as_deref())
        .collect();
    remaining.sort_unstable_by(|(name, _), (other, _)| name.cmp(other));
    let mut topics = Vec::new();
    let mut partitions = 0;
    for (name, topic) in remaining.iter().take(page.size) {
        if partitions >= PAGE_PARTITIONS {
            break;
        }
        partitions += topic.partitions.len();
        topics.push(topic_placement(image, view, name.to_string(), topic));
    }
    let listed = Listed {
        has_more: topics.len() < remaining.len(),
        entries: topics,
    };
    let list = api::PlacementList {
        next_page_token: listed.next_token(|topic| &topic.name),
        topics: listed.entries,
    };
    HttpResponse::json(200, &list)
}
