//! Applies the bump of a producer epoch.

use corelog_base::ids::{Producer, TenantId};
use corelog_base::rejection::StaleEpoch;

use crate::image::ProducerEpochs;
use crate::producers::epochs_max;
use crate::{Applied, ApplyError, Image};

impl Image {
    /// Producer epochs are tracked in the image, so that two brokers never issue the same one.
    pub(super) fn bump_producer_epoch(
        &mut self,
        tenant: TenantId,
        bumped: Producer,
    ) -> Result<Applied, ApplyError> {
        if bumped.id >= self.next_producer_id || self.registry.tenant(tenant).is_none() {
            return Err(ApplyError::UnknownProducer(bumped.id));
        }
        let ProducerEpochs(epochs) = self.producer_epochs.entry(tenant).or_default();
        if let Some(&current) = epochs.get(&bumped.id)
            && current >= bumped.epoch
        {
            return Err(ApplyError::StaleProducerEpoch(StaleEpoch {
                producer: bumped,
                current,
            }));
        }
        epochs.insert(bumped.id, bumped.epoch);
        // Ids are issued in increasing order, so this evicts the oldest producer.
        while epochs.len() > epochs_max(tenant) {
            epochs.pop_first();
        }
        Ok(Applied::ProducerEpochBumped(bumped))
    }
}
