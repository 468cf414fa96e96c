//! Receipts, which identify one delivery and prove that the broker issued it.
//!
//! The encoding is the retry topic id (16 bytes), the partition (4), the offset (8) and the lease id (8),
//! followed by their SipHash-2-4 (8). Numbers are big-endian.

use siphasher::sip::SipHasher24;

use super::LeaseId;
use crate::ids::{Offset, PartitionId, PartitionIndex, TopicId};

const FIELD_BYTES: usize = 36;

/// The size of a signed receipt.
pub const RECEIPT_BYTES: usize = FIELD_BYTES + 8;

/// Separates receipts from the hashes of message keys, which use the same secret on client input.
const DOMAIN: u64 = u64::from_be_bytes(*b"receipts");

/// One delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The retry log.
    pub log: PartitionId,
    /// The offset in the source partition.
    pub offset: Offset,
    /// The lease that contains the delivery.
    pub lease: LeaseId,
}

impl Receipt {
    /// Encodes the receipt with the secret of its subscription.
    pub fn sign(self, secret: (u64, u64)) -> [u8; RECEIPT_BYTES] {
        let mut bytes = [0; RECEIPT_BYTES];
        let (fields, tag) = bytes.split_at_mut(FIELD_BYTES);
        fields[..16].copy_from_slice(&self.log.topic.0);
        fields[16..20].copy_from_slice(&self.log.partition.get().to_be_bytes());
        fields[20..28].copy_from_slice(&self.offset.get().to_be_bytes());
        fields[28..].copy_from_slice(&self.lease.0.to_be_bytes());
        tag.copy_from_slice(&mac(secret, fields).to_be_bytes());
        bytes
    }

    /// Decodes a receipt if it was signed with the `secret` of its retry topic.
    pub fn verify(
        bytes: &[u8],
        secret: impl FnOnce(TopicId) -> Option<(u64, u64)>,
    ) -> Option<Self> {
        let (topic, rest) = bytes.split_first_chunk()?;
        let (partition, rest) = rest.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let (lease, tag) = rest.split_first_chunk()?;
        let topic = TopicId(*topic);
        let tag = u64::from_be_bytes(tag.try_into().ok()?);
        (mac(secret(topic)?, &bytes[..FIELD_BYTES]) == tag).then_some(Self {
            log: PartitionId {
                topic,
                partition: PartitionIndex(u32::from_be_bytes(*partition)),
            },
            offset: Offset(u64::from_be_bytes(*offset)),
            lease: LeaseId(u64::from_be_bytes(*lease)),
        })
    }
}

fn mac(secret: (u64, u64), fields: &[u8]) -> u64 {
    SipHasher24::new_with_keys(secret.0, secret.1 ^ DOMAIN).hash(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_invalidates_a_receipt() {
        let log = PartitionId {
            topic: TopicId([7; 16]),
            partition: PartitionIndex(3),
        };
        let receipt = Receipt {
            log,
            offset: Offset(9),
            lease: LeaseId(5),
        };
        let verify = |bytes: &[u8]| Receipt::verify(bytes, |_| Some((1, 2)));
        let signed = receipt.sign((1, 2));
        assert_eq!(verify(&signed), Some(receipt));
        assert_eq!(verify(&receipt.sign((1, 3))), None);
        assert_eq!(verify(&[&signed[..], &[0]].concat()), None);
        for bit in 0..8 * RECEIPT_BYTES {
            let mut changed = signed;
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((verify(&changed), verify(&signed[..bit / 8])), (None, None));
        }
    }
}
