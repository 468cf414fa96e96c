//! The settings that have an effect only together with others.

use corelog_node::{AutoOr, PeerTlsMode, Settings, TlsMode};

/// Settings that have no effect unless a feature is on.
pub(super) struct Dependency {
    pub keys: &'static [&'static str],
    /// The settings that turn the feature on or off.
    pub switches: &'static [&'static str],
    pub is_met: fn(&Settings) -> bool,
    /// Completes "has no effect without".
    pub requirement: &'static str,
}

pub(super) const DEPENDENCIES: &[Dependency] = &[
    Dependency {
        keys: &["allow_unauthenticated"],
        switches: &["authentication"],
        is_met: |settings| !settings.requires_authentication(),
        requirement: "authentication = \"optional\"",
    },
    Dependency {
        keys: &["tls_certificate_file", "tls_key_file"],
        switches: &["tls", "peer_tls", "peer_tls_certificate_file"],
        is_met: |settings| {
            let has_peer_certificate = !settings.peer_tls_certificate_file.as_os_str().is_empty();
            settings.tls != TlsMode::Off
                || (settings.peer_tls != PeerTlsMode::Off && !has_peer_certificate)
        },
        requirement: "tls = \"optional\" or \"required\"",
    },
    Dependency {
        keys: &["tls_client_ca_file"],
        switches: &["tls"],
        is_met: |settings| settings.tls != TlsMode::Off,
        requirement: "tls = \"optional\" or \"required\"",
    },
    Dependency {
        keys: &[
            "peer_tls_certificate_file",
            "peer_tls_key_file",
            "peer_tls_ca_file",
        ],
        switches: &["peer_tls"],
        is_met: |settings| settings.peer_tls != PeerTlsMode::Off,
        requirement: "peer_tls",
    },
    Dependency {
        keys: &[
            "cluster_secret_file",
            "create_cluster",
            "peer_advertised_host",
            "peer_round_trip_ms",
        ],
        switches: &["peer_listen"],
        is_met: |settings| !settings.peer_listen.is_empty(),
        requirement: "peer_listen",
    },
    Dependency {
        keys: &["virtual_nodes_listen"],
        switches: &["virtual_nodes"],
        is_met: |settings| settings.virtual_nodes > 0,
        requirement: "virtual_nodes",
    },
    Dependency {
        keys: &[
            "oauth_jwks_refresh_ms",
            "oauth_audience_claim",
            "oauth_subject_claim",
        ],
        switches: &["oauth_jwks"],
        is_met: Settings::accepts_tokens,
        requirement: "oauth_jwks",
    },
    Dependency {
        keys: &["oauth_jwks_ca_file"],
        switches: &["oauth_jwks"],
        is_met: |settings| settings.oauth_jwks.starts_with("https://"),
        requirement: "an https URL in oauth_jwks",
    },
    Dependency {
        keys: &["schema_registry_credentials_file"],
        switches: &["schema_registry_url"],
        is_met: |settings| !settings.schema_registry_url.is_empty(),
        requirement: "schema_registry_url",
    },
    Dependency {
        keys: &["schema_registry_ca_file"],
        switches: &["schema_registry_url"],
        is_met: |settings| settings.schema_registry_url.starts_with("https://"),
        requirement: "an https URL in schema_registry_url",
    },
    Dependency {
        keys: &["object_store_options", "object_store_options_file"],
        switches: &["object_store_url"],
        is_met: |settings| !settings.object_store_url.is_empty(),
        requirement: "object_store_url",
    },
    Dependency {
        keys: &["journal_partitions_min"],
        switches: &["journal_bytes_per_core"],
        is_met: |settings| settings.journal_bytes_per_core != AutoOr::Value(0),
        requirement: "journal_bytes_per_core above 0",
    },
];
