//! The response to a request that is rejected as a whole, for any API.

use bytes::Bytes;

use crate::api::{AnyRequest, AnyResponse, ApiKey};
use crate::error::Limit;
use crate::error_code::ErrorCode;
use crate::limits::DecodeLimits;

pub use crate::primitives::failure::Failure;

/// Builds the response to a request that [`crate::schema::measure`] has found to exceed `limit`.
///
/// Returns `None` if no response can report the error: the request is a Produce with `acks=0`, or
/// its API has errors only for entries and the request has none that can be decoded.
pub fn reject(api: ApiKey, version: i16, body: Bytes, limit: Limit) -> Option<AnyResponse> {
    let mut response = AnyResponse::empty(api);
    if let Limit::StringBytes { .. } | Limit::ArrayEntries { .. } = limit {
        let limits = DecodeLimits {
            array_elements_max: usize::MAX,
            ..DecodeLimits::REQUEST
        };
        match AnyRequest::decode(api, version, body, limits) {
            Ok(AnyRequest::Produce(request)) if request.acks == 0 => return None,
            Ok(request) => echo_entries(request, &mut response),
            Err(_) => {}
        }
    }
    let code = match limit {
        Limit::StringBytes {
            field: "group_id", ..
        } => ErrorCode::INVALID_GROUP_ID,
        _ => ErrorCode::INVALID_REQUEST,
    };
    let failure = Failure {
        version,
        code,
        message: limit.to_string().into(),
    };
    response.fail(&failure).then_some(response)
}

/// Adds a result for each entry, with the fields by which a client matches it to its request.
fn echo<R: Default, E>(
    results: &mut Vec<R>,
    entries: impl IntoIterator<Item = E>,
    identify: impl Fn(&mut R, E),
) {
    results.extend(entries.into_iter().map(|entry| {
        let mut result = R::default();
        identify(&mut result, entry);
        result
    }));
}

/// Covers the APIs that lack an error code for the whole request in some version.
fn echo_entries(request: AnyRequest, response: &mut AnyResponse) {
    match (request, response) {
        (AnyRequest::Produce(request), AnyResponse::Produce(response)) => {
            echo(
                &mut response.responses,
                request.topic_data,
                |result, topic| {
                    result.name = topic.name;
                    result.topic_id = topic.topic_id;
                    echo(
                        &mut result.partition_responses,
                        topic.partition_data,
                        |entry, partition| {
                            entry.index = partition.index;
                            entry.base_offset = -1;
                        },
                    );
                },
            );
        }
        (AnyRequest::Fetch(request), AnyResponse::Fetch(response)) => {
            echo(&mut response.responses, request.topics, |result, topic| {
                result.topic = topic.topic;
                result.topic_id = topic.topic_id;
                echo(
                    &mut result.partitions,
                    topic.partitions,
                    |entry, partition| {
                        entry.partition_index = partition.partition;
                        entry.high_watermark = -1;
                    },
                );
            });
        }
        (AnyRequest::ListOffsets(request), AnyResponse::ListOffsets(response)) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.name = topic.name;
                echo(
                    &mut result.partitions,
                    topic.partitions,
                    |entry, partition| {
                        entry.partition_index = partition.partition_index;
                    },
                );
            });
        }
        (AnyRequest::Metadata(request), AnyResponse::Metadata(response)) => {
            echo(
                &mut response.topics,
                request.topics.unwrap_or_default(),
                |result, topic| {
                    result.name = topic.name;
                    result.topic_id = topic.topic_id;
                },
            );
        }
        (AnyRequest::OffsetCommit(request), AnyResponse::OffsetCommit(response)) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.name = topic.name;
                result.topic_id = topic.topic_id;
                echo(
                    &mut result.partitions,
                    topic.partitions,
                    |entry, partition| {
                        entry.partition_index = partition.partition_index;
                    },
                );
            });
        }
        (AnyRequest::OffsetFetch(request), AnyResponse::OffsetFetch(response)) => {
            echo(
                &mut response.topics,
                request.topics.unwrap_or_default(),
                |result, topic| {
                    result.name = topic.name;
                    echo(
                        &mut result.partitions,
                        topic.partition_indexes,
                        |entry, index| {
                            entry.partition_index = index;
                        },
                    );
                },
            );
            echo(&mut response.groups, request.groups, |result, group| {
                result.group_id = group.group_id;
            });
        }
        (AnyRequest::FindCoordinator(request), AnyResponse::FindCoordinator(response)) => {
            echo(
                &mut response.coordinators,
                request.coordinator_keys,
                |result, name| {
                    result.key = name;
                },
            );
        }
        (AnyRequest::DescribeGroups(request), AnyResponse::DescribeGroups(response)) => {
            echo(&mut response.groups, request.groups, |result, name| {
                result.group_id = name;
            });
        }
        (AnyRequest::CreateTopics(request), AnyResponse::CreateTopics(response)) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.name = topic.name;
            });
        }
        (AnyRequest::DeleteTopics(request), AnyResponse::DeleteTopics(response)) => {
            echo(&mut response.responses, request.topics, |result, topic| {
                result.name = topic.name;
                result.topic_id = topic.topic_id;
            });
            echo(
                &mut response.responses,
                request.topic_names,
                |result, name| {
                    result.name = Some(name);
                },
            );
        }
        (AnyRequest::DeleteRecords(request), AnyResponse::DeleteRecords(response)) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.name = topic.name;
                echo(
                    &mut result.partitions,
                    topic.partitions,
                    |entry, partition| {
                        entry.partition_index = partition.partition_index;
                        entry.low_watermark = -1;
                    },
                );
            });
        }
        (
            AnyRequest::OffsetForLeaderEpoch(request),
            AnyResponse::OffsetForLeaderEpoch(response),
        ) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.topic = topic.topic;
                echo(
                    &mut result.partitions,
                    topic.partitions,
                    |entry, partition| {
                        entry.partition = partition.partition;
                    },
                );
            });
        }
        (AnyRequest::AddPartitionsToTxn(request), AnyResponse::AddPartitionsToTxn(response)) => {
            echo(&mut response.results, request.topics, |result, topic| {
                result.name = topic.name;
                echo(&mut result.partitions, topic.partitions, |entry, index| {
                    entry.partition_index = index;
                });
            });
        }
        (AnyRequest::WriteTxnMarkers(request), AnyResponse::WriteTxnMarkers(response)) => {
            echo(&mut response.markers, request.markers, |result, marker| {
                result.producer_id = marker.producer_id;
                echo(&mut result.topics, marker.topics, |entry, topic| {
                    entry.name = topic.name;
                    echo(
                        &mut entry.partitions,
                        topic.partition_indexes,
                        |outcome, index| {
                            outcome.partition_index = index;
                        },
                    );
                });
            });
        }
        (AnyRequest::TxnOffsetCommit(request), AnyResponse::TxnOffsetCommit(response)) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.name = topic.name;
                echo(
                    &mut result.partitions,
                    topic.partitions,
                    |entry, partition| {
                        entry.partition_index = partition.partition_index;
                    },
                );
            });
        }
        (AnyRequest::CreateAcls(request), AnyResponse::CreateAcls(response)) => {
            echo(&mut response.results, request.creations, |_, _| {});
        }
        (AnyRequest::DeleteAcls(request), AnyResponse::DeleteAcls(response)) => {
            echo(&mut response.filter_results, request.filters, |_, _| {});
        }
        (AnyRequest::DescribeConfigs(request), AnyResponse::DescribeConfigs(response)) => {
            echo(
                &mut response.results,
                request.resources,
                |result, resource| {
                    result.resource_type = resource.resource_type;
                    result.resource_name = resource.resource_name;
                },
            );
        }
        (AnyRequest::AlterConfigs(request), AnyResponse::AlterConfigs(response)) => {
            echo(
                &mut response.responses,
                request.resources,
                |result, resource| {
                    result.resource_type = resource.resource_type;
                    result.resource_name = resource.resource_name;
                },
            );
        }
        (AnyRequest::AlterReplicaLogDirs(request), AnyResponse::AlterReplicaLogDirs(response)) => {
            echo(
                &mut response.results,
                request.dirs.into_iter().flat_map(|dir| dir.topics),
                |result, topic| {
                    result.topic_name = topic.topic;
                    echo(&mut result.partitions, topic.partitions, |entry, index| {
                        entry.partition_index = index;
                    });
                },
            );
        }
        (AnyRequest::DescribeLogDirs(_), AnyResponse::DescribeLogDirs(response)) => {
            response.results.push(Default::default());
        }
        (AnyRequest::CreatePartitions(request), AnyResponse::CreatePartitions(response)) => {
            echo(&mut response.results, request.topics, |result, topic| {
                result.name = topic.name;
            });
        }
        (AnyRequest::DeleteGroups(request), AnyResponse::DeleteGroups(response)) => {
            echo(
                &mut response.results,
                request.groups_names,
                |result, name| {
                    result.group_id = name;
                },
            );
        }
        (AnyRequest::ElectLeaders(request), AnyResponse::ElectLeaders(response)) => {
            echo(
                &mut response.replica_election_results,
                request.topic_partitions.unwrap_or_default(),
                |result, topic| {
                    result.topic = topic.topic;
                    echo(
                        &mut result.partition_result,
                        topic.partitions,
                        |entry, index| {
                            entry.partition_id = index;
                        },
                    );
                },
            );
        }
        (
            AnyRequest::IncrementalAlterConfigs(request),
            AnyResponse::IncrementalAlterConfigs(response),
        ) => {
            echo(
                &mut response.responses,
                request.resources,
                |result, resource| {
                    result.resource_type = resource.resource_type;
                    result.resource_name = resource.resource_name;
                },
            );
        }
        (AnyRequest::AlterClientQuotas(request), AnyResponse::AlterClientQuotas(response)) => {
            echo(
                &mut response.entries,
                request.entries,
                |result, alteration| {
                    result.entity = alteration.entity;
                },
            );
        }
        (
            AnyRequest::AlterUserScramCredentials(request),
            AnyResponse::AlterUserScramCredentials(response),
        ) => {
            echo(
                &mut response.results,
                request.deletions,
                |result, deletion| {
                    result.user = deletion.name;
                },
            );
            echo(
                &mut response.results,
                request.upsertions,
                |result, upsertion| {
                    result.user = upsertion.name;
                },
            );
        }
        (AnyRequest::DescribeProducers(request), AnyResponse::DescribeProducers(response)) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.name = topic.name;
                echo(
                    &mut result.partitions,
                    topic.partition_indexes,
                    |entry, index| {
                        entry.partition_index = index;
                    },
                );
            });
        }
        (
            AnyRequest::DescribeTransactions(request),
            AnyResponse::DescribeTransactions(response),
        ) => {
            echo(
                &mut response.transaction_states,
                request.transactional_ids,
                |result, name| {
                    result.transactional_id = name;
                },
            );
        }
        (
            AnyRequest::ConsumerGroupDescribe(request),
            AnyResponse::ConsumerGroupDescribe(response),
        ) => {
            echo(&mut response.groups, request.group_ids, |result, name| {
                result.group_id = name;
            });
        }
        (
            AnyRequest::DescribeTopicPartitions(request),
            AnyResponse::DescribeTopicPartitions(response),
        ) => {
            echo(&mut response.topics, request.topics, |result, topic| {
                result.name = Some(topic.name);
            });
        }
        (AnyRequest::ShareGroupDescribe(request), AnyResponse::ShareGroupDescribe(response)) => {
            echo(&mut response.groups, request.group_ids, |result, name| {
                result.group_id = name;
            });
        }
        (
            AnyRequest::DescribeShareGroupOffsets(request),
            AnyResponse::DescribeShareGroupOffsets(response),
        ) => {
            echo(&mut response.groups, request.groups, |result, group| {
                result.group_id = group.group_id;
            });
        }
        (AnyRequest::DescribeMirror(request), AnyResponse::DescribeMirror(response)) => {
            echo(&mut response.topics, request.topics, |result, name| {
                result.name = name;
            });
        }
        (AnyRequest::AppendMirror(request), AnyResponse::AppendMirror(response)) => {
            echo(&mut response.partitions, request.partitions, |_, _| {});
        }
        _ => {}
    }
}
