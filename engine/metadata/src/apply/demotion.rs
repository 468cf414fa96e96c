//! Demotions of brokers, which are limited to one failure domain.

use corelog_base::ids::{BrokerId, IncarnationId};

use super::Applied;
use crate::apply_error::ApplyError;
use crate::demotion::DemotionCause;
use crate::image::Image;

impl Image {
    /// The demoted brokers.
    pub fn demotions(&self) -> impl Iterator<Item = (BrokerId, DemotionCause)> {
        self.brokers()
            .filter_map(|(id, broker)| Some((id, broker.demotion?)))
    }

    pub(super) fn set_demotion(
        &mut self,
        id: BrokerId,
        incarnation: IncarnationId,
        cause: Option<DemotionCause>,
    ) -> Result<Applied, ApplyError> {
        let broker = self.broker(id).ok_or(ApplyError::UnknownBroker(id))?;
        let is_elsewhere = |(other, _)| self.failure_domain(other) != self.failure_domain(id);
        let is_second_domain = cause.is_some() && self.demotions().any(is_elsewhere);
        if broker.incarnation != Some(incarnation) || broker.demotion == cause || is_second_domain {
            return Ok(Applied::Nothing);
        }
        self.brokers
            .entry(id)
            .and_modify(|broker| broker.demotion = cause);
        Ok(Applied::Broker(id))
    }
}
