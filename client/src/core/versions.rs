//! API version negotiation.

use corelog_wire::{ApiKey, ApiVersionsResponse};

use super::connection::ConnectionError;

/// The lowest version that this client uses. ListOffsets 0 returns its offsets in another field.
const fn version_min(api: ApiKey) -> i16 {
    match api {
        ApiKey::ListOffsets => 1,
        api => api.versions().supported_min,
    }
}

/// The highest version that this client uses. It does not benefit from topic ids in Produce 13, or
/// from the batched versions (FindCoordinator 4, OffsetFetch 8, LeaveGroup 3).
const fn version_max(api: ApiKey) -> i16 {
    match api {
        ApiKey::Produce => 12,
        ApiKey::Fetch => 13,
        ApiKey::OffsetFetch => 7,
        ApiKey::FindCoordinator => 3,
        ApiKey::LeaveGroup => 2,
        ApiKey::EndTxn | ApiKey::TxnOffsetCommit => 5,
        api => api.versions().max,
    }
}

/// The API versions that a broker supports (KIP-35).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SupportedVersions {
    /// API key, minimum version and maximum version.
    ranges: Vec<(i16, i16, i16)>,
}

impl SupportedVersions {
    /// Extracts the version ranges from an ApiVersions response.
    pub fn from_response(response: &ApiVersionsResponse) -> Self {
        let ranges = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, api.min_version, api.max_version))
            .collect();
        Self { ranges }
    }

    /// Whether the broker and the client have a version of `api` in common.
    pub fn supports(&self, api: ApiKey) -> bool {
        self.choose(api).is_ok()
    }

    /// Returns the highest version that both sides support.
    ///
    /// # Errors
    /// [`ConnectionError::UnsupportedApi`] if there is no common version.
    pub fn choose(&self, api: ApiKey) -> Result<i16, ConnectionError> {
        self.choose_up_to(api, i16::MAX)
    }

    /// Like [`SupportedVersions::choose`], but capped at `limit`.
    pub(super) fn choose_up_to(&self, api: ApiKey, limit: i16) -> Result<i16, ConnectionError> {
        let range = self.ranges.iter().find(|range| range.0 == api.code());
        let supported = range.map(|&(_, min, max)| (min, max));
        let Some((min, max)) = supported else {
            return Err(ConnectionError::UnsupportedApi { api, supported });
        };
        let version = max.min(version_max(api)).min(limit);
        if version < min.max(version_min(api)) {
            return Err(ConnectionError::UnsupportedApi { api, supported });
        }
        Ok(version)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_wire::ApiVersion;

    use super::*;

    fn supported(api: ApiKey, min_version: i16, max_version: i16) -> SupportedVersions {
        SupportedVersions::from_response(&ApiVersionsResponse {
            api_keys: vec![ApiVersion {
                api_key: api.code(),
                min_version,
                max_version,
            }],
            ..ApiVersionsResponse::default()
        })
    }

    #[test]
    fn highest_common_version_is_chosen() {
        let choose = |min, max| supported(ApiKey::Produce, min, max).choose(ApiKey::Produce);
        assert_eq!(choose(0, 7), Ok(7));
        assert_eq!(choose(0, 40), Ok(12));
        assert_eq!(choose(3, 3), Ok(3));
    }

    #[test]
    fn disjoint_version_ranges_are_rejected() {
        for (min, max) in [(0, 2), (13, 20)] {
            let error = supported(ApiKey::Produce, min, max)
                .choose(ApiKey::Produce)
                .unwrap_err();
            assert_eq!(
                error,
                ConnectionError::UnsupportedApi {
                    api: ApiKey::Produce,
                    supported: Some((min, max)),
                }
            );
        }
        assert!(!supported(ApiKey::Produce, 0, 9).supports(ApiKey::Fetch));
    }
}
