//! The tenant and the latest epoch of each producer id.
//!
//! Every producer gets a range of [`PRODUCER_ID_SPREAD`] ids to itself. The position of its id in that
//! range, rotated by a hash of the range, is a *tag* that names the tenant. Ownership therefore needs
//! no table, and ids stay sparse and small enough for JSON. An id whose tag names no tenant belongs
//! to `default`.
//!
//! Invariants:
//! 1. Epochs are tracked per tenant, and producer state per partition. Even a tenant that presents
//!    an id with a matching tag can neither fence nor evict a producer of another tenant.
//! 2. The computation of tags never changes.

use alloc::collections::BTreeMap;

use corelog_base::ids::{Producer, ProducerEpoch, ProducerId, TenantId};
use corelog_base::limits::PRODUCER_ID_SPREAD;

use super::{Image, PRODUCER_EPOCHS_MAX, TENANT_PRODUCER_EPOCHS_MAX};

/// A tenant's tag is its id modulo this number. The remaining tags are those of `default`. It is a
/// prime, so that the ids that a cluster recovery skips do not lead to equal tags.
const TENANT_TAGS: u64 = 500_009;

impl Image {
    /// Moves a newly allocated id within its range, so that it belongs to `tenant`.
    pub fn tag_producer_id(&self, id: ProducerId, tenant: TenantId) -> ProducerId {
        let position = id.get() % PRODUCER_ID_SPREAD;
        let tag = match tenant {
            TenantId::ZERO => TENANT_TAGS + position % (PRODUCER_ID_SPREAD - TENANT_TAGS),
            _ => u64::from(tenant.get()) % TENANT_TAGS,
        };
        ProducerId(id.get() - position + (tag + self.tag_rotation(id)) % PRODUCER_ID_SPREAD)
    }

    /// Whether `tenant` may use a producer id.
    pub fn owns_producer_id(&self, tenant: TenantId, id: ProducerId) -> bool {
        let tag = id.get().wrapping_sub(self.tag_rotation(id)) % PRODUCER_ID_SPREAD;
        match tenant {
            TenantId::ZERO => {
                !(1..TENANT_TAGS).contains(&tag)
                    || self.registry.tenant(TenantId(tag as u32)).is_none()
            }
            _ => tag == u64::from(tenant.get()) % TENANT_TAGS,
        }
    }

    /// The random id of the offsets topic makes the ids differ from those of any other cluster.
    fn tag_rotation(&self, id: ProducerId) -> u64 {
        let salt = self
            .offsets_topic()
            .map_or(0, |topic| crc32c::crc32c(topic.id.bytes()));
        let range = id.get() / PRODUCER_ID_SPREAD;
        u64::from(crc32c::crc32c_append(salt, &range.to_le_bytes())) % PRODUCER_ID_SPREAD
    }

    /// The producer with its latest issued epoch, or `None` if the id was never granted to `tenant`.
    pub fn newest_producer(&self, tenant: TenantId, id: ProducerId) -> Option<Producer> {
        let epoch = self
            .epochs(tenant)
            .and_then(|epochs| epochs.get(&id).copied())
            .unwrap_or_default();
        (id < self.next_producer_id && self.owns_producer_id(tenant, id))
            .then_some(Producer { id, epoch })
    }

    /// Whether the newest epoch of a producer may have been evicted from the bounded table of epochs.
    pub fn is_producer_epoch_evicted(&self, tenant: TenantId, id: ProducerId) -> bool {
        self.epochs(tenant).is_some_and(|epochs| {
            epochs.len() >= epochs_max(tenant)
                && epochs.keys().next().is_some_and(|oldest| id < *oldest)
        })
    }

    fn epochs(&self, tenant: TenantId) -> Option<&BTreeMap<ProducerId, ProducerEpoch>> {
        Some(&self.producer_epochs.get(&tenant)?.0)
    }
}

pub(crate) const fn epochs_max(tenant: TenantId) -> usize {
    match tenant {
        TenantId::ZERO => PRODUCER_EPOCHS_MAX,
        _ => TENANT_PRODUCER_EPOCHS_MAX,
    }
}
