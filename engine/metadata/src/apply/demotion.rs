//! Demotions of brokers, which are limited to one zone.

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

    /// The brokers outside `zone` that are demoted. While there is one, no broker in `zone` can be demoted.
    fn demotions_outside(&self, zone: &str) -> impl Iterator<Item = (BrokerId, DemotionCause)> {
        self.demotions()
            .filter(move |(id, _)| self.broker(*id).is_some_and(|broker| broker.zone != zone))
    }

    pub(super) fn set_demotion(
        &mut self,
        id: BrokerId,
        incarnation: IncarnationId,
        cause: Option<DemotionCause>,
    ) -> Result<Applied, ApplyError> {
        let broker = self.broker(id).ok_or(ApplyError::UnknownBroker(id))?;
        let is_second_zone = cause.is_some() && self.demotions_outside(&broker.zone).count() > 0;
        if broker.incarnation != Some(incarnation) || broker.demotion == cause || is_second_zone {
            return Ok(Applied::Nothing);
        }
        self.brokers
            .entry(id)
            .and_modify(|broker| broker.demotion = cause);
        Ok(Applied::Broker(id))
    }
}
