//! The startup settings that must be equal on all brokers. A broker needs them before it can read the metadata, so they are not
//! cluster settings, and health compares them instead.
//!
//! Invariants:
//! 1. No value contains a secret or is derived from one.
//! 2. Of a path, which may differ between machines, only the presence is compared.

use std::collections::BTreeMap;

use crate::settings::{Settings, optional_path};

/// The values to compare, by the name of their setting. A setting without effect on this broker is omitted.
pub(super) fn collect(settings: &Settings, round_trip_ms: u64) -> BTreeMap<String, String> {
    let has_client_ca = optional_path(&settings.tls_client_ca_file).is_some();
    let mut values = vec![
        (
            "authentication",
            settings.requires_authentication().to_string(),
        ),
        // Its URL may contain an access token, or name a cache in the broker's zone.
        ("oauth_jwks", settings.accepts_tokens().to_string()),
        (
            "object_store_url",
            store_location(&settings.object_store_url),
        ),
        ("peer_round_trip_ms", round_trip_ms.to_string()),
        ("tls_client_ca_file", has_client_ca.to_string()),
    ];
    if has_client_ca {
        values.push(("tls_client_auth", format!("{:?}", settings.tls_client_auth)));
    }
    if settings.accepts_tokens() {
        values.extend([
            ("oauth_audience", settings.oauth_audience.clone()),
            (
                "oauth_audience_claim",
                settings.oauth_audience_claim.clone(),
            ),
            ("oauth_issuer", settings.oauth_issuer.clone()),
            ("oauth_subject_claim", settings.oauth_subject_claim.clone()),
        ]);
    }
    values
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// A broker does not start if the URL has a password or a query.
fn store_location(url: &str) -> String {
    match url.split_once("://") {
        None => String::new(),
        Some(("file", _)) => String::from("file"),
        Some((scheme, location)) => {
            let (authority, path) = location.split_once('/').unwrap_or((location, ""));
            let bucket = authority.rsplit('@').next().unwrap_or_default();
            format!("{scheme}://{bucket}/{}", path.trim_matches('/'))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::store_location;

    #[test]
    fn store_location_ignores_mount_points_users_and_trailing_slashes() {
        for (left, right, is_equal) in [
            ("file:///mnt/a", "file:///srv/b", true),
            ("s3://key@bucket/logs/", "s3://bucket/logs", true),
            ("s3://bucket", "s3://bucket/", true),
            ("s3://bucket/a", "s3://bucket/b", false),
            ("s3://bucket", "gs://bucket", false),
            ("file:///mnt/a", "", false),
        ] {
            assert_eq!(
                store_location(left) == store_location(right),
                is_equal,
                "{left}"
            );
        }
    }
}
