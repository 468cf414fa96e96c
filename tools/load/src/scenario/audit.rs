//! Reads back what the brokers store, and compares it with what the clients have observed.

use std::time::{Duration, Instant};

use corelog_analysis::scenario::Audit;
use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::ClientError;
use corelog_tools::Error;
use corelog_tuning::workload::{ReadRecorder, Reader};
use tokio::time::sleep;

use super::load::ScenarioLoad;
use super::records::{RecordFormat, compaction_keys};
use crate::generators::Target;
use crate::generators::sample::Sample;

const WAIT_MS: u16 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long the audit waits for the brokers, and for records that it knows to be missing.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks the committed offsets and the whole topic. `observed` must have the complete ledger of idle producers.
pub async fn audit(
    target: &Target,
    load: &ScenarioLoad,
    observed: &Sample,
) -> Result<Audit, Error> {
    let deadline = Instant::now() + STALL_TIMEOUT;
    let mut target = target.clone();
    let (mut consumer, lost_commits) = loop {
        match Box::pin(open(&target, load, observed)).await {
            // A broker that is sick or starting accepts connections, and closes them instead of describing the cluster.
            Err(error) if error.is_retriable() && Instant::now() < deadline => {
                target.rotate();
                sleep(RETRY_DELAY).await;
            }
            opened => break opened?,
        }
    };
    let format = RecordFormat::new(&load.scenario);
    let mut recorder = ReadRecorder::new(Reader::Audit, load.is_test());
    let mut ledger = observed.ledger.clone();
    // The replica that responds may not know yet that the last acknowledged records are committed.
    let has_all = |consumer: &Consumer| {
        consumer.positions().all(|(_, partition, position)| {
            let acknowledged = observed.partitions.get(&partition);
            acknowledged.is_none_or(|acknowledged| position >= acknowledged.end)
        })
    };
    let mut progressed_at = Instant::now();
    while !(consumer.is_at_end() && has_all(&consumer)) && progressed_at.elapsed() < STALL_TIMEOUT {
        if let Some(batch) = consumer.next(WAIT_MS.into()).await? {
            format.check(&batch, &mut recorder, &mut ledger, |_| {});
            progressed_at = Instant::now();
        }
    }
    if !consumer.is_at_end() {
        return Err(Error::new(format!(
            "failed to read topic {} to its end: {}",
            load.topic,
            consumer.stall_reason().unwrap_or("no records arrived")
        )));
    }
    recorder.flush(&mut ledger);
    Ok(Audit {
        log: ledger.verify(Reader::Audit, compaction_keys(&load.scenario)),
        lost_commits,
    })
}

/// Returns a consumer at the start of the scenario's partitions, and the commits that are lost.
async fn open(
    target: &Target,
    load: &ScenarioLoad,
    observed: &Sample,
) -> Result<(Consumer, Vec<String>), ClientError> {
    let mut client = Client::connect(&target.bootstrap, target.client.clone()).await?;
    let lost_commits = lost_commits(&mut client, load, observed).await?;
    let settings = ConsumerSettings {
        max_wait_ms: WAIT_MS.into(),
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::new(client, settings);
    // A test may use further partitions of the topic for its own records.
    for partition in 0..load.scenario.topic.partitions.cast_signed() {
        let topic = &load.topic;
        consumer.assign(topic, partition, StartAt::Earliest).await?;
    }
    Ok((consumer, lost_commits))
}

async fn lost_commits(
    client: &mut Client,
    load: &ScenarioLoad,
    observed: &Sample,
) -> Result<Vec<String>, ClientError> {
    let mut lost = Vec::new();
    for (index, group) in &observed.groups {
        if group.committed.is_empty() {
            continue;
        }
        let stored = client.stable_offsets(&load.group_name(*index)).await?;
        for (partition, acknowledged) in &group.committed {
            let entry = stored.iter().find(|(_, stored, _)| stored == partition);
            let offset = entry.map(|(_, _, offset)| offset);
            if offset.is_none_or(|offset| offset < acknowledged) {
                lost.push(format!(
                    "partition {partition}: offset {acknowledged} was acknowledged, but the broker returns {offset:?}"
                ));
            }
        }
    }
    Ok(lost)
}
