//! Counts the dead letters that a redrive would deliver now. This uses the broker's authority, and reveals only the number.

use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::operation::Operation;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_engine::share::{DeadLetter, DeadLetterState, ShareAction};
use corelog_engine::time::Monotonic;

use super::{Authority, DeadLetters, READ_BYTES, by_retry_log};
use crate::service::Service;
use crate::service::reads::read_as_broker;

/// A number of dead letters.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Count {
    Exactly(u64),
    /// Others may exist that were not read.
    AtLeast(u64),
}

/// Sends a request to a retry log without authorizing it.
pub(crate) fn ask_as_broker<O: Operation<Action = ShareAction>>(
    service: &Service,
    log: PartitionId,
    operation: O,
) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
    let sent = service.send_as_broker(log, Request::Share(log, operation.into_action()));
    async move {
        match sent.await? {
            Response::Share(response) => O::response(*response).ok_or(Rejection::NotLeader),
            _ => Err(Rejection::NotLeader),
        }
    }
}

impl DeadLetters<'_> {
    /// Counts the stored dead letters of a subscription that are wanted and wait for a redrive. Reads only the topic `within`, if
    /// that is given, and stops at `deadline`.
    pub(crate) async fn count_waiting(
        self,
        retry_topic: TopicId,
        within: Option<TopicId>,
        secret: (u64, u64),
        is_wanted: &dyn Fn(&DeadLetter) -> bool,
        deadline: Monotonic,
    ) -> Result<Count, Rejection> {
        let service = self.service;
        // Another broker may have just created the dead-letter topic.
        service
            .refresh_metadata()
            .await
            .map_err(|_| Rejection::CoordinatorUnavailable)?;
        let topics = service.shard.image(|image| {
            let retry_topic = image.topic(retry_topic);
            retry_topic.map(|topic| image.dead_letter_topics(topic))
        });
        let mut count = 0;
        let is_read = |topic: &TopicId| within.is_none_or(|within| within == *topic);
        for topic in topics.into_iter().flatten().filter(is_read) {
            for partition in service.topics().partition_ids(topic) {
                let describe =
                    service.send_as_broker(partition, Request::DescribePartition(partition));
                let Response::Partition(log) = describe.await? else {
                    return Err(Rejection::NotLeader);
                };
                let mut next = log.log_start_offset;
                while next < log.high_watermark {
                    if service.shard.now().monotonic >= deadline {
                        return Ok(Count::AtLeast(count));
                    }
                    let (batches, mut reservation) =
                        read_as_broker(service, partition, next, READ_BYTES).await?;
                    let parse = move || DeadLetter::read_fetched(&batches, secret, 2 * READ_BYTES);
                    let mut fetched = service.meter.offload(parse).await;
                    reservation.resize(READ_BYTES.max(fetched.retained_bytes));
                    // The first batch may begin below the log start.
                    fetched.found.retain(|dead_letter| {
                        dead_letter.position >= next
                            && !dead_letter.is_content_omitted
                            && is_wanted(dead_letter)
                    });
                    count += self
                        .count_waiting_among(retry_topic, &fetched.found)
                        .await?;
                    next = fetched.end.ok_or(Rejection::CorruptMessage)?;
                }
            }
        }
        Ok(Count::Exactly(count))
    }

    async fn count_waiting_among(
        self,
        retry_topic: TopicId,
        dead_letters: &[DeadLetter],
    ) -> Result<u64, Rejection> {
        let mut count = 0;
        for (log, own) in by_retry_log(retry_topic, dead_letters.iter(), |dead_letter| dead_letter)
        {
            let references = own.into_iter().map(DeadLetter::to_ref).collect();
            let states = self.states_of(log, references, Authority::Broker).await?;
            count += states
                .iter()
                .filter(|state| **state == DeadLetterState::Waiting)
                .count() as u64;
        }
        Ok(count)
    }
}
