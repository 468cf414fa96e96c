//! Limits on the memory that a peer can make the decoder allocate. All are checked before
//! allocation.

/// The longest string, in bytes. As in Kafka, flexible versions have the same limit as the others.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// The longest string of a request that applies to a list of entries, in bytes. An example is the
/// topic name of a list of partitions.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Limits for decoding one message. [`crate::frame::take_frame`] bounds the encoded size, and these
/// limits bound the decoded size.
///
/// The largest element takes about 200 bytes in memory, so a message takes at most
/// `elements_total_max * 200` bytes. A small frame takes less, because every element consumes at
/// least one input byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecodeLimits {
    /// Maximum number of elements in one array.
    pub array_elements_max: usize,
    /// Maximum number of elements across all arrays of a message.
    pub elements_total_max: usize,
    /// Maximum number of tagged fields in one section.
    pub tagged_fields_max: usize,
}

impl DecodeLimits {
    /// Limits for requests, which come from untrusted clients.
    pub const REQUEST: Self = Self {
        array_elements_max: 65_536,
        elements_total_max: 262_144,
        tagged_fields_max: 64,
    };

    /// Limits for responses, which come from a broker that the client chose and may describe a
    /// large cluster.
    pub const RESPONSE: Self = Self {
        array_elements_max: 1_048_576,
        elements_total_max: 4_194_304,
        tagged_fields_max: 64,
    };
}

/// Maximum number of elements to preallocate. Longer arrays grow as they are decoded.
pub(crate) const ARRAY_RESERVE_ELEMENTS_MAX: usize = 1_024;
