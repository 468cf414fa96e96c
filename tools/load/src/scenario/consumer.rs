//! A scenario consumer: a group member that verifies every record and commits its offsets.

use std::time::{Duration, Instant};

use corelog_client::core::{ConsumerSettings, GroupError, GroupSettings, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::{ClientError, ClientSettings};

use super::load::SharedLoad;

/// Timeout of one poll for records.
const POLL_TIMEOUT_MS: u64 = 100;
/// Maximum sleep of a throttled consumer, so that its heartbeats are sent in time.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// Interval between offset commits.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before reconnecting after an error.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Consumes until the load stops. After an error, records it in `load` and resumes from the group's
/// committed offsets.
pub async fn consume(
    bootstrap: String,
    client: ClientSettings,
    group: usize,
    group_name: String,
    topic: String,
    load: SharedLoad,
) {
    while !load.borrow().stop_consumers {
        let Err(error) =
            consume_as_member(&bootstrap, &client, group, &group_name, &topic, &load).await
        else {
            return;
        };
        load.borrow_mut()
            .record_error(format!("consumer failed: {error}"), 0);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn consume_as_member(
    bootstrap: &str,
    client: &ClientSettings,
    group: usize,
    group_name: &str,
    topic: &str,
    load: &SharedLoad,
) -> Result<(), ClientError> {
    let client = Client::connect(bootstrap, client.clone()).await?;
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    let settings = GroupSettings {
        commit_before_rebalance: true,
        ..GroupSettings::new(group_name, &[topic])
    };
    consumer.join(settings, StartAt::Earliest);
    let result = poll_loop(&mut consumer, group, load).await;
    // Leave even after an error, so that the group can reassign the partitions.
    let _ = consumer.leave().await;
    result
}

async fn poll_loop(
    consumer: &mut Consumer,
    group: usize,
    load: &SharedLoad,
) -> Result<(), ClientError> {
    let mut committed_at = Instant::now();
    let mut is_active = false;
    while !load.borrow().stop_consumers {
        let throttle_delay = load.borrow().throttle_delay(group, Instant::now());
        if let Some(delay) = throttle_delay {
            tokio::time::sleep(delay.min(SLEEP_MAX)).await;
        } else if let Some(batch) = consumer.next(POLL_TIMEOUT_MS).await? {
            load.borrow_mut()
                .record_consumed(group, &batch, Instant::now());
            if !std::mem::replace(&mut is_active, true) {
                load.borrow_mut().active_consumers += 1;
            }
            // Without yielding, buffered records would starve the producers on this thread.
            tokio::task::yield_now().await;
        }
        if committed_at.elapsed() >= COMMIT_INTERVAL {
            committed_at = Instant::now();
            match consumer.commit().await {
                // The group has rebalanced. The member rejoins and commits at the next interval.
                Err(ClientError::Group(GroupError::StaleGeneration { .. })) => {
                    load.borrow_mut().stale_commits += 1;
                }
                result => result?,
            }
        }
    }
    Ok(())
}
