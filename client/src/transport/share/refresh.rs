//! Metadata refreshes that do not block fetches, settlements or handlers.

use std::task::{Context, Poll, ready};

use corelog_wire::{MetadataRequest, WireString};

use super::lookup::LookupConnection;
use crate::core::{Metadata, ShareSettings};
use crate::transport::client::STALE_METADATA_REPORTS_MAX;
use crate::transport::{Client, ClientError, Runtime};

/// Keeps the client's metadata of the subscribed topics current.
#[derive(Debug)]
pub(super) struct MetadataRefresh<R: Runtime> {
    connection: LookupConnection<R>,
    due_at_ms: u64,
    /// The end of the backoff after the last refresh.
    earliest_ms: u64,
    /// The number of refreshes in close succession.
    attempts: u32,
}

impl<R: Runtime> MetadataRefresh<R> {
    pub fn new() -> Self {
        Self {
            connection: LookupConnection::new(),
            due_at_ms: 0,
            earliest_ms: 0,
            attempts: 0,
        }
    }

    /// Schedules a refresh for the end of the backoff.
    pub fn request(&mut self) {
        self.due_at_ms = 0;
    }

    pub fn send_due(
        &mut self,
        client: &Client<R>,
        settings: &ShareSettings,
    ) -> Result<(), ClientError> {
        let now_ms = client.clock.now_ms();
        if self.due_at_ms.max(self.earliest_ms) <= now_ms && self.connection.is_available(now_ms) {
            let topics: Vec<&str> = settings.topics.iter().map(WireString::as_str).collect();
            let request =
                Metadata::request(Some(&topics), client.settings.allow_auto_topic_creation);
            self.connection.send(client, None, &request)?;
        }
        Ok(())
    }

    /// Returns `true` after a refresh, and `false` after other progress. A failed refresh is retried.
    pub fn poll(
        &mut self,
        client: &mut Client<R>,
        settings: &ShareSettings,
        context: &mut Context<'_>,
    ) -> Poll<Result<bool, ClientError>> {
        let Some(frame) = ready!(self.connection.poll(client, context)).transpose() else {
            return Poll::Ready(Ok(false));
        };
        let response = frame.and_then(|frame| self.connection.decode::<MetadataRequest>(frame));
        let response = response.inspect_err(|_| {
            self.connection.fail_over(client);
            self.request();
        })?;
        client.metadata.apply(&response);
        let now_ms = client.clock.now_ms();
        if now_ms.saturating_sub(self.earliest_ms) > client.settings.retry_backoff_ms_max {
            self.attempts = 0;
        }
        self.attempts = self.attempts.saturating_add(1);
        self.earliest_ms = now_ms.saturating_add(client.backoff_ms(self.attempts));
        self.due_at_ms = now_ms.saturating_add(settings.metadata_max_age_ms);
        // A broker in a network partition keeps reporting the old leaders.
        if self.attempts.is_multiple_of(STALE_METADATA_REPORTS_MAX) {
            self.connection.fail_over(client);
        }
        Poll::Ready(Ok(true))
    }
}

/// Checks that a topic exists and that all its partitions have leaders.
pub(super) fn check_topic(metadata: &Metadata, name: &str) -> Result<(), ClientError> {
    let topic = metadata
        .topic(name)
        .ok_or_else(|| ClientError::UnknownTopic { topic: name.into() })?;
    ClientError::check(|| format!("topic {name}"), topic.error)?;
    if topic
        .partitions
        .keys()
        .all(|partition| metadata.leader(name, *partition).is_some())
    {
        Ok(())
    } else {
        Err(ClientError::NoLeader { topic: name.into() })
    }
}
