//! The redrives of a subscription in the image.
//!
//! Invariants:
//! 1. A subscription keeps at most [`REDRIVES_MAX`] redrives. Only finished ones are evicted.
//! 2. Only the state of a redrive changes, and a final state never does.
//! 3. The rates of a tenant's running redrives add up to at most [`TENANT_REDRIVE_RATE_MAX`].

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::ids::TopicId;
use corelog_base::rejection::{DetailedRejection, Rejection};

use crate::share::{
    REDRIVE_KEY_BYTES_MAX, REDRIVE_RANGES_MAX, REDRIVES_MAX, Redrive, RedriveState,
    TENANT_REDRIVE_RATE_MAX,
};
use crate::{Applied, ApplyError, Image, RedriveChange};

impl Image {
    /// The redrives that a subscription has after `change`.
    pub fn changed_redrives(
        &self,
        retry_topic: TopicId,
        change: &RedriveChange,
    ) -> Result<Vec<Redrive>, DetailedRejection> {
        let found = self.topic(retry_topic).zip(self.subscription(retry_topic));
        let (topic, subscription) = found.ok_or(Rejection::GroupIdNotFound)?;
        let mut redrives = subscription.redrives.clone();
        match change {
            RedriveChange::Add(added) if redrives.iter().any(|redrive| redrive.id == added.id) => {}
            RedriveChange::Add(added) => add(&mut redrives, added)?,
            RedriveChange::SetState(id, state) => {
                match redrives.iter_mut().find(|redrive| redrive.id == *id) {
                    None => return Err(invalid("the redrive no longer exists".into())),
                    Some(redrive) if redrive.state.is_final() && redrive.state != *state => {
                        return Err(invalid(
                            "the redrive has completed or was canceled; start a new one".into(),
                        ));
                    }
                    Some(redrive) => redrive.state = *state,
                }
            }
        }
        let others = self
            .retry_topics_in(&topic.tenant)
            .filter(|other| other.id != retry_topic);
        let others = others
            .flat_map(|other| &other.subscription)
            .flat_map(|subscription| &subscription.redrives);
        check_rate(others.chain(&redrives))?;
        Ok(redrives)
    }

    /// Checks that a new subscription of the tenant would accept this redrive.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] for a field outside its limits, or [`Rejection::MetadataLimitReached`] above
    /// [`TENANT_REDRIVE_RATE_MAX`].
    pub fn check_new_redrive(
        &self,
        tenant: &str,
        redrive: &Redrive,
    ) -> Result<(), DetailedRejection> {
        let mut added = Vec::new();
        add(&mut added, redrive)?;
        let subscriptions = self
            .retry_topics_in(tenant)
            .flat_map(|topic| &topic.subscription);
        let redrives = subscriptions.flat_map(|subscription| &subscription.redrives);
        check_rate(redrives.chain(&added))
    }

    pub(super) fn change_redrive(
        &mut self,
        retry_topic: TopicId,
        change: &RedriveChange,
    ) -> Result<Applied, ApplyError> {
        let redrives = self
            .changed_redrives(retry_topic, change)
            .map_err(ApplyError::Delivery)?;
        if let Some(subscription) = self
            .topics
            .get_mut(&retry_topic)
            .and_then(|topic| topic.subscription.as_mut())
        {
            subscription.redrives = redrives;
        }
        Ok(Applied::Redrives(retry_topic))
    }
}

/// Checks invariant 3 for all redrives of a tenant.
fn check_rate<'a>(redrives: impl Iterator<Item = &'a Redrive>) -> Result<(), DetailedRejection> {
    let running = redrives.filter(|redrive| redrive.state == RedriveState::Running);
    let rate: u64 = running.map(|redrive| u64::from(redrive.rate_per_s)).sum();
    if rate <= u64::from(TENANT_REDRIVE_RATE_MAX) {
        return Ok(());
    }
    let detail = format!(
        "the tenant's redrives would run at {rate} messages per second, and the limit is \
         {TENANT_REDRIVE_RATE_MAX}; lower rate_per_s or pause another redrive"
    );
    Err(DetailedRejection::new(
        Rejection::MetadataLimitReached,
        detail,
    ))
}

fn add(redrives: &mut Vec<Redrive>, added: &Redrive) -> Result<(), DetailedRejection> {
    let key_bytes = added.filter.key.as_ref().map_or(0, |key| key.len());
    for (name, value, min, max) in [
        ("the length of the key", key_bytes, 0, REDRIVE_KEY_BYTES_MAX),
        (
            "the partition count of the dead-letter topic",
            added.ranges.len(),
            0,
            REDRIVE_RANGES_MAX,
        ),
        (
            "rate_per_s",
            added.rate_per_s as usize,
            1,
            TENANT_REDRIVE_RATE_MAX as usize,
        ),
    ] {
        if !(min..=max).contains(&value) {
            return Err(invalid(format!(
                "{name} is {value}, but a redrive requires {min} to {max}"
            )));
        }
    }
    if redrives.len() >= REDRIVES_MAX {
        let Some(oldest) = redrives.iter().position(|redrive| redrive.state.is_final()) else {
            let detail = format!(
                "the group has {REDRIVES_MAX} unfinished redrives for the topic; wait for one or cancel it"
            );
            return Err(DetailedRejection::new(
                Rejection::MetadataLimitReached,
                detail,
            ));
        };
        redrives.remove(oldest);
    }
    redrives.push(added.clone());
    Ok(())
}

fn invalid(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidRequest, detail)
}
