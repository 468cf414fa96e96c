//! The settings of `corelog serve`. One table defines the TOML keys, environment variables and
//! flags.
//!
//! Precedence, highest first: flag, environment variable, configuration file, calibration file,
//! default.

mod authentication;
mod auto;
pub mod cpus;
pub mod list;
mod listeners;
mod next_start;
mod object_store;
mod schema_registry;
pub mod reference;

use std::fmt::Display;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use clap::builder::ValueParser;
use corelog_node::{
    AuthenticationMode, Capacity, ClientAuth, ClusterOptions, CompactionSettings, IoBackend,
    IoLimits, METADATA_BYTES_MAX, PEER_ROUND_TRIP_MS_MAX, PeerTlsMode, ProducerLimits,
    ResourceOptions, Secret, StoreSettings, TOPIC_PARTITIONS_MAX, TlsMode, TlsOptions, TopicLimits,
};
use corelog_tuning::calibration::ServeSettings;
use corelog_tuning::calibration_file;
use serde::Deserialize;

use self::authentication::optional_path;
use self::auto::AutoOr;
use self::list::List;
use self::reference::SettingRow;
use crate::failure::Failure;
use crate::units::{BaseUnit, normalize_setting};

/// Minimum length of the cluster secret.
const SECRET_BYTES_MIN: usize = 16;

macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $key:ident: $ty:ty = $default:expr, $variable:literal, $applies:literal;
    )*) => {
        /// Settings from flags and environment variables. All are optional.
        #[derive(Args, Clone, Debug, Default)]
        pub struct SettingFlags {
            $(
                $(#[doc = $doc])+
                // A URL in a variable may contain a password, which `--help` would print.
                #[arg(long, env = $variable, hide_env_values = true)]
                #[arg(value_parser = flag_parser::<$ty>(stringify!($key), clap::value_parser!($ty).into()))]
                pub $key: Option<$ty>,
            )*
        }

        /// Settings from a configuration file. All are optional.
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct SettingsFile {
            $($key: Option<$ty>,)*
        }

        /// The effective settings of a broker.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $(
                $(#[doc = $doc])+
                pub $key: $ty,
            )*
            /// The settings taken from the calibration file, each formatted as `key = value`.
            pub calibrated: Vec<String>,
        }

        impl Settings {
            fn merge(flags: SettingFlags, file: SettingsFile, calibration: SettingsFile) -> Self {
                let mut calibrated = Vec::new();
                Self {
                    $($key: flags.$key.or(file.$key).unwrap_or_else(|| {
                        let Some(value) = calibration.$key else {
                            return $default;
                        };
                        calibrated.push(format!("{} = {value:?}", stringify!($key)));
                        value
                    }),)*
                    calibrated,
                }
            }
        }

        /// Returns one reference row per setting, in declaration order.
        fn rows() -> Vec<SettingRow> {
            vec![$({
                let default: $ty = $default;
                SettingRow {
                    key: stringify!($key),
                    variable: $variable,
                    flag: format!("--{}", stringify!($key).replace('_', "-")),
                    default: serde_json::to_value(&default)
                        .map(|value| value.to_string())
                        .unwrap_or_default(),
                    applies: $applies,
                    description: [$($doc),+].map(str::trim).join(" "),
                }
            },)*]
        }
    };
}

settings! {
    /// Data directory. Created if it does not exist.
    data_dir: PathBuf = PathBuf::from("/var/lib/corelog"), "CORELOG_DATA_DIR", "start";
    /// One directory for each drive, in place of `data_dir`. A new one needs `corelog cluster drive format`. The flag and the variable separate them with commas.
    data_dirs: List<PathBuf> = List::default(), "CORELOG_DATA_DIRS", "start";
    /// Ids of drives that are permanently gone. The broker gives up any replicas that were still on them.
    removed_drives: List<String> = List::default(), "CORELOG_REMOVED_DRIVES", "start";
    /// How long one of several drives may hang before it counts as failed, in milliseconds.
    drive_timeout_ms: u64 = 20_000, "CORELOG_DRIVE_TIMEOUT_MS", "start";
    /// Id of this broker, unique in its cluster.
    broker_id: u32 = 1, "CORELOG_BROKER_ID", "start";
    /// Availability zone of this broker.
    zone: String = String::from("a"), "CORELOG_ZONE", "start";
    /// Number of cores; 0 chooses it from the CPU topology, as far as the CPU quota and the memory and open-file limits allow.
    cores: usize = 0, "CORELOG_CORES", "start";
    /// The CPUs that each run one core, such as `2-15,18-31`; empty to choose them from the topology.
    cpus: String = String::new(), "CORELOG_CPUS", "start";
    /// Listen address for Kafka clients.
    kafka_listen: String = String::from("127.0.0.1:9092"), "CORELOG_KAFKA_LISTEN", "start";
    /// Listen address for HTTP clients.
    http_listen: String = String::from("127.0.0.1:8080"), "CORELOG_HTTP_LISTEN", "start";
    /// Number of Kafka nodes that this broker advertises on `virtual_nodes_listen`, from 1 to the
    /// number of cores. Each node has its own cores. 0 disables the listener.
    virtual_nodes: u16 = 0, "CORELOG_VIRTUAL_NODES", "start";
    /// Listen address of the first virtual node. The other nodes use consecutive ports.
    virtual_nodes_listen: String = String::from("127.0.0.1:9192"), "CORELOG_VIRTUAL_NODES_LISTEN", "start";
    /// Host advertised to clients; empty for the host of `kafka_listen`.
    advertised_host: String = String::new(), "CORELOG_ADVERTISED_HOST", "start";
    /// Port advertised to Kafka clients, for use behind a port mapping; 0 for the port of `kafka_listen`.
    advertised_port: u16 = 0, "CORELOG_ADVERTISED_PORT", "start";
    /// HTTP port advertised to the command line; 0 for the port of `http_listen`.
    http_advertised_port: u16 = 0, "CORELOG_HTTP_ADVERTISED_PORT", "start";
    /// A second Kafka listener, for clients in another network; empty for none. Its clients receive the external
    /// addresses of all brokers.
    external_kafka_listen: String = String::new(), "CORELOG_EXTERNAL_KAFKA_LISTEN", "start";
    /// Host advertised on the external listener; empty for the host of `external_kafka_listen`.
    external_advertised_host: String = String::new(), "CORELOG_EXTERNAL_ADVERTISED_HOST", "start";
    /// Port advertised on the external listener; 0 for the port of `external_kafka_listen`.
    external_advertised_port: u16 = 0, "CORELOG_EXTERNAL_ADVERTISED_PORT", "start";
    /// Port of the external host that leads to `http_listen`; 0 to give external clients the internal HTTP address.
    external_http_advertised_port: u16 = 0, "CORELOG_EXTERNAL_HTTP_ADVERTISED_PORT", "start";
    /// Listen address for other brokers; empty for a standalone broker. The following ports are
    /// also used, one per core.
    peer_listen: String = String::new(), "CORELOG_PEER_LISTEN", "start";
    /// Host advertised to other brokers; empty for the host of `peer_listen`, or for
    /// `advertised_host` if `peer_listen` is on `0.0.0.0` or `[::]`.
    peer_advertised_host: String = String::new(), "CORELOG_PEER_ADVERTISED_HOST", "start";
    /// Comma-separated `peer_listen` addresses of brokers to contact when joining the cluster;
    /// empty for the first broker. A broker with data uses them to find members whose addresses
    /// changed.
    seed_brokers: String = String::new(), "CORELOG_SEED_BROKERS", "start";
    /// Ignore `seed_brokers` if none of them accepts a connection at startup, so that a broker
    /// without data creates a new cluster. Set it on one broker, for the first start only.
    create_cluster: bool = false, "CORELOG_CREATE_CLUSTER", "start";
    /// File containing the shared secret with which brokers authenticate each other. Keep it
    /// private.
    cluster_secret_file: PathBuf = PathBuf::new(), "CORELOG_CLUSTER_SECRET_FILE", "start";
    /// How long a leader accepts publishes without contact with the control plane, in milliseconds.
    /// Has no effect on a standalone broker.
    control_lease_ms: u64 = 600_000, "CORELOG_CONTROL_LEASE_MS", "live";
    /// The longest round trip between two brokers, in milliseconds, up to 250. Set it on all brokers if the zones are in
    /// different regions. It lengthens the timeouts of replication and of the control plane.
    peer_round_trip_ms: u64 = 0, "CORELOG_PEER_ROUND_TRIP_MS", "start";
    /// How long a stopping broker may take to move its leaders and clients to other brokers, in milliseconds. With 0, they fail over
    /// after it has exited.
    shutdown_handover_ms: u64 = 30_000, "CORELOG_SHUTDOWN_HANDOVER_MS", "start";
    /// TLS on all client listeners: `off`, `optional` (TLS and plaintext on the same ports) or `required`.
    tls: TlsMode = TlsMode::Off, "CORELOG_TLS", "start";
    /// PEM file with the certificate of this broker, followed by any intermediates. All TLS files are reloaded when they change.
    tls_certificate_file: PathBuf = PathBuf::new(), "CORELOG_TLS_CERTIFICATE_FILE", "start";
    /// PEM file with the unencrypted private key of `tls_certificate_file`.
    tls_key_file: PathBuf = PathBuf::new(), "CORELOG_TLS_KEY_FILE", "start";
    /// PEM file with the CAs that issue client certificates; empty to request no client certificate.
    tls_client_ca_file: PathBuf = PathBuf::new(), "CORELOG_TLS_CLIENT_CA_FILE", "start";
    /// Whether a client certificate is `optional` or `required`.
    tls_client_auth: ClientAuth = ClientAuth::Optional, "CORELOG_TLS_CLIENT_AUTH", "start";
    /// Mutual TLS between brokers: `off`, `optional` (accepts TLS), `preferred` (also connects with TLS) or `required` (also
    /// rejects plaintext). Change it by one step per rolling restart.
    peer_tls: PeerTlsMode = PeerTlsMode::Off, "CORELOG_PEER_TLS", "start";
    /// PEM file with the certificate presented to other brokers; empty for `tls_certificate_file`.
    peer_tls_certificate_file: PathBuf = PathBuf::new(), "CORELOG_PEER_TLS_CERTIFICATE_FILE", "start";
    /// PEM file with the unencrypted private key of `peer_tls_certificate_file`.
    peer_tls_key_file: PathBuf = PathBuf::new(), "CORELOG_PEER_TLS_KEY_FILE", "start";
    /// PEM file with the CAs that issue the certificates of brokers.
    peer_tls_ca_file: PathBuf = PathBuf::new(), "CORELOG_PEER_TLS_CA_FILE", "start";
    /// `required`: clients must authenticate. `optional`: a client without credentials is an operator, and credentials
    /// are verified if presented.
    authentication: AuthenticationMode = AuthenticationMode::Optional, "CORELOG_AUTHENTICATION", "start";
    /// File with the password of the operator `admin`, which is created if the cluster has no operator; empty for none.
    initial_operator_password_file: PathBuf = PathBuf::new(), "CORELOG_INITIAL_OPERATOR_PASSWORD_FILE", "start";
    /// Apply `initial_operator_password_file` even if the cluster has an operator. For recovery from a lost password.
    reset_operator_password: bool = false, "CORELOG_RESET_OPERATOR_PASSWORD", "start";
    /// Accept passwords, SCRAM and tokens from other machines without TLS, for example behind a proxy that terminates TLS.
    allow_plaintext_credentials: bool = false, "CORELOG_ALLOW_PLAINTEXT_CREDENTIALS", "start";
    /// Path or https URL of the JSON Web Key Set that verifies bearer tokens; empty to reject all tokens.
    oauth_jwks: String = String::new(), "CORELOG_OAUTH_JWKS", "start";
    /// PEM file with the CA certificates for the `oauth_jwks` URL; empty for those of the operating system.
    oauth_jwks_ca_file: PathBuf = PathBuf::new(), "CORELOG_OAUTH_JWKS_CA_FILE", "start";
    /// Interval between reloads of `oauth_jwks`, in milliseconds. A token with an unknown key id causes an earlier reload.
    oauth_jwks_refresh_ms: u64 = 300_000, "CORELOG_OAUTH_JWKS_REFRESH_MS", "start";
    /// The `iss` claim that tokens must have.
    oauth_issuer: String = String::new(), "CORELOG_OAUTH_ISSUER", "start";
    /// The `aud` claim that tokens must have.
    oauth_audience: String = String::new(), "CORELOG_OAUTH_AUDIENCE", "start";
    /// The token claim that holds the user name.
    oauth_subject_claim: String = String::from("sub"), "CORELOG_OAUTH_SUBJECT_CLAIM", "start";
    /// Comma-separated host names that anonymous HTTP clients may use on loopback, besides `localhost`, IP addresses and
    /// the advertised host. If set, the restriction applies on all addresses. It prevents DNS rebinding.
    http_allowed_hosts: String = String::new(), "CORELOG_HTTP_ALLOWED_HOSTS", "start";
    /// Whether the HTTP listener serves the web console at `/`.
    console: bool = true, "CORELOG_CONSOLE", "start";
    /// URL of the schema registry with which the command line and the console decode messages; empty for none. `{tenant}`
    /// stands for the name of the caller's tenant. Without it, only the tenant `default` has a registry.
    schema_registry_url: String = String::new(), "CORELOG_SCHEMA_REGISTRY_URL", "start";
    /// PEM file with the CA certificates for `schema_registry_url`; empty for those of the operating system.
    schema_registry_ca_file: PathBuf = PathBuf::new(), "CORELOG_SCHEMA_REGISTRY_CA_FILE", "start";
    /// File with `USER:PASSWORD` for basic authentication at the schema registry; empty for none.
    schema_registry_credentials_file: PathBuf = PathBuf::new(), "CORELOG_SCHEMA_REGISTRY_CREDENTIALS_FILE", "start";
    /// Allow client listeners on non-loopback addresses even though `authentication` is `optional`.
    allow_unauthenticated: bool = false, "CORELOG_ALLOW_UNAUTHENTICATED", "start";
    /// Memory budget of each core for requests, responses and the cache of recent batches, in bytes.
    /// `auto`: a quarter of the process's memory limit divided by `cores`, from 16 MiB to 1 GiB.
    memory_bytes_per_core: AutoOr<usize> = AutoOr::Auto, "CORELOG_MEMORY_BYTES_PER_CORE", "start";
    /// The part of that budget that the cache of recent batches may use, in bytes. `auto`: a quarter. If both settings are
    /// `auto`, the cache grows until the budgets of all cores take half of the memory above 16 GiB.
    tail_cache_bytes_per_core: AutoOr<usize> = AutoOr::Auto, "CORELOG_TAIL_CACHE_BYTES_PER_CORE", "start";
    /// Additional memory of each core for group members and committed offsets, in bytes.
    /// `auto`: a quarter of `memory_bytes_per_core`.
    group_bytes_per_core: AutoOr<usize> = AutoOr::Auto, "CORELOG_GROUP_BYTES_PER_CORE", "start";
    /// Free bytes on disk below which no topics or partitions are created.
    /// `auto`: `disk_full_free_bytes` plus five minutes of writes, within 1% to 4% of each volume; more on a small one.
    disk_low_free_bytes: AutoOr<u64> = AutoOr::Auto, "CORELOG_DISK_LOW_FREE_BYTES", "start";
    /// Free bytes on disk below which publishes are rejected; reads and deletion continue.
    /// `auto`: 20 seconds of writes, within 0.25% to 1% of each volume; more on a small one. At most half of an explicit `disk_low_free_bytes`.
    disk_full_free_bytes: AutoOr<u64> = AutoOr::Auto, "CORELOG_DISK_FULL_FREE_BYTES", "start";
    /// Disk space that all logs together may allocate ahead of their data, in bytes.
    /// `auto`: 5% of the volume, at most 2 GiB per core.
    preallocation_bytes: AutoOr<u64> = AutoOr::Auto, "CORELOG_PREALLOCATION_BYTES", "start";
    /// Size of each core's journal, which combines small writes to many partitions, in bytes; 0 disables it. It takes as much
    /// disk space, and as much memory outside the budget. `auto`: 64 MiB, at most an eighth of that budget and 1% of the volume.
    journal_bytes_per_core: AutoOr<u64> = AutoOr::Auto, "CORELOG_JOURNAL_BYTES_PER_CORE", "start";
    /// A core uses its journal while at least this many partitions have a small write in flight, or a quarter as many start one
    /// of less than 8 KiB together. `auto`: 8.
    journal_partitions_min: AutoOr<usize> = AutoOr::Auto, "CORELOG_JOURNAL_PARTITIONS_MIN", "start";
    /// Client connections per core. Above it, only health and admin requests are served.
    /// `auto`: one per 32 KiB of `memory_bytes_per_core`, at most 20,000. Always lowered to fit the open-file limit.
    connections_per_core_max: AutoOr<usize> = AutoOr::Auto, "CORELOG_CONNECTIONS_PER_CORE_MAX", "start";
    /// Log files that each core keeps open. `auto`: 4,096. Always lowered to fit the open-file limit.
    open_files_per_core_max: AutoOr<usize> = AutoOr::Auto, "CORELOG_OPEN_FILES_PER_CORE_MAX", "start";
    /// Maximum number of topics in the cluster.
    topics_max: u32 = 100_000, "CORELOG_TOPICS_MAX", "live";
    /// Maximum partitions of one topic, up to the format limit of 10,000.
    partitions_per_topic_max: u32 = 10_000, "CORELOG_PARTITIONS_PER_TOPIC_MAX", "live";
    /// Maximum partition replicas on one broker, including those for group offsets. A tenth is reserved for dead letters and repairs. A broker with 12,000 replicas per core also gets no new replicated partitions.
    partitions_per_broker_max: u32 = 100_000, "CORELOG_PARTITIONS_PER_BROKER_MAX", "live";
    /// Size of the cluster's metadata above which no topics, partitions or subscriptions are added, in bytes, from 64 KiB to 256 MiB.
    metadata_bytes_max: usize = METADATA_BYTES_MAX, "CORELOG_METADATA_BYTES_MAX", "live";
    /// Maximum consumer groups that one core coordinates.
    groups_per_core_max: usize = 100_000, "CORELOG_GROUPS_PER_CORE_MAX", "live";
    /// Maximum members of one consumer group.
    members_per_group_max: usize = 10_000, "CORELOG_MEMBERS_PER_GROUP_MAX", "live";
    /// How long a KIP-848 consumer or share consumer stays in its group without a heartbeat, in milliseconds.
    group_session_timeout_ms: u32 = 45_000, "CORELOG_GROUP_SESSION_TIMEOUT_MS", "live";
    /// Maximum partitions for which one group stores committed offsets.
    offsets_per_group_max: usize = 100_000, "CORELOG_OFFSETS_PER_GROUP_MAX", "live";
    /// Maximum fetches that wait for data on one core. Several tenants together get a quarter more.
    fetches_waiting_per_core_max: usize = 100_000, "CORELOG_FETCHES_WAITING_PER_CORE_MAX", "start";
    /// Maximum incremental fetch sessions of one Kafka connection; 0 disables them.
    fetch_sessions_per_connection_max: usize = 4, "CORELOG_FETCH_SESSIONS_PER_CONNECTION_MAX", "start";
    /// Whether a topic is created automatically when a client first refers to it.
    auto_create_topics: bool = true, "CORELOG_AUTO_CREATE_TOPICS", "live";
    /// Keep the retry logs of share groups on the leader and core of their source partitions.
    colocate_retry_logs: bool = true, "CORELOG_COLOCATE_RETRY_LOGS", "live";
    /// Move replicas automatically to even out the cores of a broker and the brokers of a zone.
    balance_replicas: bool = true, "CORELOG_BALANCE_REPLICAS", "live";
    /// Default number of partitions of a new topic.
    default_partitions: u32 = 1, "CORELOG_DEFAULT_PARTITIONS", "live";
    /// Partitions of the internal topics for groups and for transactions, from 1 to 1,024. Each is coordinated by one core. Only the broker that creates the cluster uses it.
    coordinator_partitions: u32 = 16, "CORELOG_COORDINATOR_PARTITIONS", "start";
    /// Retries of an idempotent producer are deduplicated for at least this long after its last append, in milliseconds.
    producer_horizon_ms: u64 = ProducerLimits::default().horizon_ms, "CORELOG_PRODUCER_HORIZON_MS", "live";
    /// Memory for the state of idempotent producers on each core, in bytes, in addition to `memory_bytes_per_core`. `auto`: an
    /// eighth of that, and at least 8 MiB. New producers are throttled when active ones fill it.
    producer_state_bytes_per_core: AutoOr<usize> = AutoOr::Auto, "CORELOG_PRODUCER_STATE_BYTES_PER_CORE", "start";
    /// Memory for the leases, parked-message indexes and read buffers of share groups on each core, in bytes, in addition to
    /// `memory_bytes_per_core`. `auto`: a quarter of that. A partition that reaches its part takes on no new messages.
    share_bytes_per_core: AutoOr<usize> = AutoOr::Auto, "CORELOG_SHARE_BYTES_PER_CORE", "start";
    /// Object store for large payloads and tiered segments: `s3://BUCKET/PATH`, `gs://BUCKET/PATH`, `az://CONTAINER/PATH` or
    /// `file:///DIRECTORY`. If empty, a standalone broker with one drive uses `objects` in `data_dir`, and any other has no store. Use the same
    /// store on every broker.
    object_store_url: String = String::new(), "CORELOG_OBJECT_STORE_URL", "start";
    /// Comma-separated `key=value` options of the store, such as `region` or `endpoint`, without secrets. They override the
    /// provider's environment variables.
    object_store_options: String = String::new(), "CORELOG_OBJECT_STORE_OPTIONS", "start";
    /// File with further options of the store, one `key = value` per line, including credentials; empty for none. It is
    /// reloaded when it changes.
    object_store_options_file: PathBuf = PathBuf::new(), "CORELOG_OBJECT_STORE_OPTIONS_FILE", "start";
    /// Let clients transfer large payloads directly to and from an S3 store that passes the probe. Disable it if clients
    /// cannot reach the store.
    object_store_presigned_urls: bool = true, "CORELOG_OBJECT_STORE_PRESIGNED_URLS", "start";
    /// Time limit of a request to the store including its retries, in milliseconds. One attempt may take a third of it.
    object_store_timeout_ms: u64 = 60_000, "CORELOG_OBJECT_STORE_TIMEOUT_MS", "start";
    /// Lifetime of upload sessions and of upload and download URLs, in milliseconds.
    object_url_ttl_ms: u64 = StoreSettings::default().url_ttl_ms, "CORELOG_OBJECT_URL_TTL_MS", "live";
    /// How long a large payload is kept after its last reference, in milliseconds. Must exceed `object_url_ttl_ms`.
    object_grace_ms: u64 = StoreSettings::default().grace_ms, "CORELOG_OBJECT_GRACE_MS", "live";
    /// Interval between the listings of the store that find and delete orphaned objects, in milliseconds.
    object_sweep_interval_ms: u64 = StoreSettings::default().sweep_interval_ms, "CORELOG_OBJECT_SWEEP_INTERVAL_MS", "live";
    /// Cache of each core for reads of tiered segments, in bytes. At most a quarter of `memory_bytes_per_core` is used.
    remote_cache_bytes_per_core: usize = StoreSettings::default().cache_bytes, "CORELOG_REMOTE_CACHE_BYTES_PER_CORE", "start";
    /// Rate at which each core uploads segments, in bytes per second; 0 for no limit.
    remote_upload_bytes_per_s_per_core: u64 = StoreSettings::default().upload_bytes_per_s, "CORELOG_REMOTE_UPLOAD_BYTES_PER_S_PER_CORE", "live";
    /// Maximum size of each core's key map for compaction, in bytes, in addition to `memory_bytes_per_core`. It is allocated
    /// on demand, at about 24 bytes per key. A log with more new keys takes several passes.
    compaction_map_bytes_per_core: usize = CompactionSettings::default().map_bytes, "CORELOG_COMPACTION_MAP_BYTES_PER_CORE", "start";
    /// Rate at which each core reads, examines and writes batches for compaction, in bytes per second; 0 for no limit.
    compaction_bytes_per_s_per_core: u64 = CompactionSettings::default().bytes_per_s, "CORELOG_COMPACTION_BYTES_PER_S_PER_CORE", "live";
    /// Rate at which each core reads closed segments to find and repair corruption, in bytes per second; 0 disables it.
    scrub_bytes_per_s_per_core: u64 = StoreSettings::default().scrub_bytes_per_s, "CORELOG_SCRUB_BYTES_PER_S_PER_CORE", "live";
    /// Minimum time between the starts of two passes over the closed segments, in milliseconds.
    scrub_interval_ms: u64 = StoreSettings::default().scrub_interval_ms, "CORELOG_SCRUB_INTERVAL_MS", "live";
    /// Kernel interface for I/O: `io_uring`, `epoll` (with a thread pool for files), or `auto`, which prefers io_uring and falls
    /// back to epoll with a warning. Durability is the same.
    io_backend: IoBackend = IoBackend::Auto, "CORELOG_IO_BACKEND", "start";
    /// How long an idle core busy-polls before it sleeps, in microseconds.
    busy_poll_us: u64 = 0, "CORELOG_BUSY_POLL_US", "start";
    /// Maximum concurrent durable writes per partition, from 1 to 64.
    writes_in_flight_per_partition: usize = 4, "CORELOG_WRITES_IN_FLIGHT_PER_PARTITION", "start";
    /// Maximum size of a durable write in bytes, from 64 KiB to 8 MiB.
    write_bytes_max: usize = 8 << 20, "CORELOG_WRITE_BYTES_MAX", "start";
    /// While a partition has a write in flight, pending data below this size is coalesced into the
    /// next write. In bytes, at most 8 MiB.
    write_coalesce_bytes: usize = 256 << 10, "CORELOG_WRITE_COALESCE_BYTES", "start";
    /// Maximum bytes of in-flight requests per Kafka connection, from 64 KiB to 1 GiB. At the
    /// limit, the broker pauses reading from the connection.
    request_bytes_per_connection: usize = 32 << 20, "CORELOG_REQUEST_BYTES_PER_CONNECTION", "start";
    /// Bytes that a core keeps in flight on the disk while several tenants use it, from 64 KiB to
    /// 64 MiB. A larger window raises their total throughput and the latency of quiet tenants.
    shared_disk_window_bytes: usize = 256 << 10, "CORELOG_SHARED_DISK_WINDOW_BYTES", "start";
    /// How long a core may collect small publishes before it writes them, in microseconds, up to 50,000; 0 disables it. A core
    /// waits only while requests arrive at a rate of at least three in that time, and rarely unless clients keep sending during the wait.
    commit_window_us: usize = 4_000, "CORELOG_COMMIT_WINDOW_US", "start";
    /// File written by `corelog tune calibrate` on this machine; empty for none. Its values apply
    /// to settings that are not set explicitly.
    calibration_file: PathBuf = PathBuf::new(), "CORELOG_CALIBRATION_FILE", "start";
}

impl Settings {
    /// Merges flags, environment variables, the optional configuration file and the calibration.
    ///
    /// # Errors
    /// Fails if a file cannot be read or parsed, or if the settings are invalid or inconsistent.
    pub fn load(flags: SettingFlags, config: Option<&Path>) -> Result<Self, Failure> {
        let file = match config {
            Some(path) => {
                let text = fs::read_to_string(path).map_err(|error| {
                    Failure::usage(format!(
                        "failed to read configuration file {}: {error}",
                        path.display()
                    ))
                })?;
                parse(&text).map_err(|error| {
                    Failure::usage(format!(
                        "invalid configuration file {}: {error}",
                        path.display()
                    ))
                })?
            }
            None => SettingsFile::default(),
        };
        let calibration_path = flags.calibration_file.as_ref();
        let calibration_path = calibration_path.or(file.calibration_file.as_ref());
        let calibration = match calibration_path.filter(|path| !path.as_os_str().is_empty()) {
            Some(path) => {
                let file = calibration_file::read_partial(path).map_err(Failure::usage)?;
                calibrated(&file.calibration.serve)
            }
            None => SettingsFile::default(),
        };
        let mut settings = Self::merge(flags, file, calibration);
        if let Some(first) = settings.data_dirs.0.first() {
            settings.data_dir.clone_from(first);
        }
        settings.check()?;
        Ok(settings)
    }

    /// The configured memory, disk and connection limits.
    pub fn resources(&self) -> ResourceOptions {
        ResourceOptions {
            memory_bytes: self.memory_bytes_per_core.value(),
            tail_cache_bytes: self.tail_cache_bytes_per_core.value(),
            is_cache_calibrated: self
                .calibrated
                .iter()
                .any(|setting| setting.starts_with("tail_cache_bytes_per_core")),
            group_bytes: self.group_bytes_per_core.value(),
            producer_state_bytes: self.producer_state_bytes_per_core.value(),
            share_bytes: self.share_bytes_per_core.value(),
            connections: self.connections_per_core_max.value(),
            open_files: self.open_files_per_core_max.value(),
            disk_low_free_bytes: self.disk_low_free_bytes.value(),
            disk_full_free_bytes: self.disk_full_free_bytes.value(),
            preallocation_bytes: self.preallocation_bytes.value(),
            journal_bytes: self.journal_bytes_per_core.value(),
            journal_partitions_min: self.journal_partitions_min.value(),
        }
    }

    /// The configured TLS modes and files.
    pub fn tls_options(&self) -> TlsOptions {
        TlsOptions {
            mode: self.tls,
            client_auth: self.tls_client_auth,
            peer_mode: self.peer_tls,
            certificate_file: optional_path(&self.tls_certificate_file),
            key_file: optional_path(&self.tls_key_file),
            client_ca_file: optional_path(&self.tls_client_ca_file),
            peer_certificate_file: optional_path(&self.peer_tls_certificate_file),
            peer_key_file: optional_path(&self.peer_tls_key_file),
            peer_ca_file: optional_path(&self.peer_tls_ca_file),
        }
    }

    /// The configured capacity caps.
    pub fn capacity(&self) -> Capacity {
        Capacity {
            topics: TopicLimits {
                topics_max: self.topics_max,
                partitions_per_topic_max: self.partitions_per_topic_max,
                partitions_per_broker_max: self.partitions_per_broker_max,
                metadata_bytes_max: self.metadata_bytes_max,
                ..TopicLimits::default()
            },
            groups_per_core: self.groups_per_core_max,
            members_per_group: self.members_per_group_max,
            group_session_timeout_ms: self.group_session_timeout_ms,
            offsets_per_group: self.offsets_per_group_max,
            fetches_waiting_per_core: self.fetches_waiting_per_core_max,
            fetch_sessions_per_connection: self.fetch_sessions_per_connection_max,
        }
    }

    /// The configured limits on in-flight I/O.
    pub fn io_limits(&self) -> IoLimits {
        IoLimits {
            writes_in_flight_per_partition: self.writes_in_flight_per_partition,
            write_bytes_max: self.write_bytes_max,
            write_coalesce_bytes: self.write_coalesce_bytes,
            request_bytes_per_connection: self.request_bytes_per_connection,
            shared_disk_window_bytes: self.shared_disk_window_bytes,
            commit_window_us: self.commit_window_us,
        }
    }

    /// The cluster membership options, or `None` for a standalone broker.
    ///
    /// # Errors
    /// Fails if an address is missing or invalid, or if the secret is unreadable or too short.
    pub fn cluster(&self) -> Result<Option<ClusterOptions>, Failure> {
        if self.peer_listen.is_empty() {
            return if self.seed_brokers.is_empty() {
                Ok(None)
            } else {
                Err(Failure::usage(
                    "seed_brokers requires peer_listen, so that other brokers can connect to this one",
                ))
            };
        }
        let listener = self.peer_listener()?;
        let path = self.cluster_secret_file.display();
        let secret = fs::read(&self.cluster_secret_file).map_err(|error| {
            Failure::usage(format!(
                "failed to read cluster_secret_file = {path}: {error}; peer_listen requires a \
                 shared secret to authenticate brokers"
            ))
        })?;
        if secret.trim_ascii().len() < SECRET_BYTES_MIN {
            return Err(Failure::usage(format!(
                "the secret in cluster_secret_file = {path} is too short; use at least \
                 {SECRET_BYTES_MIN} characters"
            )));
        }
        Ok(Some(ClusterOptions {
            listen: listener.bind,
            advertised_host: listener.advertised.host,
            seed_brokers: self.seeds_to_join()?,
            secret: Secret::new(&secret),
            round_trip_ms: self.peer_round_trip_ms,
            control_lease_ms: self.control_lease_ms,
        }))
    }

    fn check(&self) -> Result<(), Failure> {
        self.kafka_listener()?;
        self.external_listener()?;
        self.http_listener()?;
        self.nodes()?;
        self.seeds()?;
        self.cpu_list()?;
        self.tls_options().check().map_err(Failure::usage)?;
        self.authentication_options()?;
        self.resources().check().map_err(Failure::usage)?;
        self.check_store()?;
        self.check_ranges()
    }

    fn check_ranges(&self) -> Result<(), Failure> {
        let io_limits = self.io_limits();
        let bounds = [
            (
                "drive_timeout_ms",
                self.drive_timeout_ms as usize,
                3_000..=3_600_000,
            ),
            (
                "peer_round_trip_ms",
                self.peer_round_trip_ms as usize,
                0..=PEER_ROUND_TRIP_MS_MAX as usize,
            ),
            (
                "group_session_timeout_ms",
                self.group_session_timeout_ms as usize,
                500..=1_800_000,
            ),
            (
                "partitions_per_topic_max",
                self.partitions_per_topic_max as usize,
                1..=TOPIC_PARTITIONS_MAX as usize,
            ),
            (
                "coordinator_partitions",
                self.coordinator_partitions as usize,
                1..=1_024,
            ),
            (
                "metadata_bytes_max",
                self.metadata_bytes_max,
                64 << 10..=METADATA_BYTES_MAX,
            ),
            (
                "compaction_map_bytes_per_core",
                self.compaction_map_bytes_per_core,
                1 << 10..=64 << 30,
            ),
            (
                "fetches_waiting_per_core_max",
                self.fetches_waiting_per_core_max,
                1..=usize::MAX,
            ),
            (
                "writes_in_flight_per_partition",
                io_limits.writes_in_flight_per_partition,
                IoLimits::WRITES_IN_FLIGHT,
            ),
            (
                "write_bytes_max",
                io_limits.write_bytes_max,
                IoLimits::WRITE_BYTES,
            ),
            (
                "write_coalesce_bytes",
                io_limits.write_coalesce_bytes,
                IoLimits::WRITE_COALESCE_BYTES,
            ),
            (
                "request_bytes_per_connection",
                io_limits.request_bytes_per_connection,
                IoLimits::REQUEST_BYTES,
            ),
            (
                "shared_disk_window_bytes",
                io_limits.shared_disk_window_bytes,
                IoLimits::SHARED_DISK_WINDOW_BYTES,
            ),
            (
                "commit_window_us",
                io_limits.commit_window_us,
                IoLimits::COMMIT_WINDOW_US,
            ),
            (
                "busy_poll_us",
                usize::try_from(self.busy_poll_us).unwrap_or(usize::MAX),
                BUSY_POLL_US_RANGE,
            ),
        ];
        match bounds
            .into_iter()
            .find(|(_, value, bounds)| !bounds.contains(value))
        {
            Some((key, value, bounds)) => Err(Failure::usage(format!(
                "{key} = {value}{} is out of range; expected {} to {}",
                self.source_note(key),
                bounds.start(),
                bounds.end()
            ))),
            None => Ok(()),
        }
    }

    /// Returns a note for error messages if the value of `key` came from the calibration file.
    fn source_note(&self, key: &str) -> &'static str {
        let matches_key = |entry: &String| entry.split(' ').next() == Some(key);
        if self.calibrated.iter().any(matches_key) {
            " (from calibration_file)"
        } else {
            ""
        }
    }
}

/// Valid values of `busy_poll_us`. A core that has polled for a full second is idle.
const BUSY_POLL_US_RANGE: RangeInclusive<usize> = 0..=1_000_000;

/// Extracts the settings chosen by a calibration.
fn calibrated(serve: &ServeSettings) -> SettingsFile {
    let size = |value: Option<u64>| value.and_then(|value| usize::try_from(value).ok());
    SettingsFile {
        tail_cache_bytes_per_core: size(serve.tail_cache_bytes_per_core).map(AutoOr::Value),
        busy_poll_us: serve.busy_poll_us,
        writes_in_flight_per_partition: size(serve.writes_in_flight_per_partition),
        write_bytes_max: size(serve.write_bytes_max),
        write_coalesce_bytes: size(serve.write_coalesce_bytes),
        request_bytes_per_connection: size(serve.request_bytes_per_connection),
        ..SettingsFile::default()
    }
}

/// Returns a parser that accepts units if `key` is a size or a duration, and otherwise `default`.
fn flag_parser<T>(key: &'static str, default: ValueParser) -> ValueParser
where
    T: FromStr<Err: Display> + Clone + Send + Sync + 'static,
{
    if BaseUnit::of_setting(key).is_none() {
        return default;
    }
    ValueParser::new(move |text: &str| {
        let number = normalize_setting(key, text)?;
        number.parse::<T>().map_err(|error| error.to_string())
    })
}

fn parse(text: &str) -> Result<SettingsFile, String> {
    let table = text.parse::<toml::Table>();
    let mut table = table.map_err(|error| {
        // The full error quotes the line, which may hold a password.
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        format!("invalid TOML in line {line}: {}", error.message())
    })?;
    for (key, value) in &mut table {
        if BaseUnit::of_setting(key).is_some()
            && let Some(text) = value.as_str()
            && let Ok(number) = normalize_setting(key, text)?.parse()
        {
            *value = toml::Value::Integer(number);
        }
    }
    table.try_into().map_err(|error: toml::de::Error| {
        format!(
            "{}; `corelog serve --print-settings` lists the keys",
            error.to_string().trim()
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[test]
    fn syntax_error_names_the_line_without_quoting_it() {
        let error = parse("cores = 1\nobject_store_options = token=hunter2").unwrap_err();
        assert!(
            error.contains("line 2") && !error.contains("hunter2"),
            "{error}"
        );
    }

    fn merged(flags: SettingFlags, text: &str) -> Result<Settings, Failure> {
        let settings = Settings::merge(flags, parse(text).unwrap(), SettingsFile::default());
        settings.check().map(|()| settings)
    }

    #[test]
    fn calibration_fills_unset_settings_and_is_reported() {
        let flags = SettingFlags {
            busy_poll_us: Some(0),
            ..SettingFlags::default()
        };
        let file = parse("write_coalesce_bytes = 4096").unwrap();
        let serve = ServeSettings {
            busy_poll_us: Some(50),
            write_coalesce_bytes: Some(65_536),
            write_bytes_max: Some(1 << 20),
            ..ServeSettings::default()
        };
        let settings = Settings::merge(flags, file, calibrated(&serve));
        assert_eq!(settings.busy_poll_us, 0);
        assert_eq!(settings.write_coalesce_bytes, 4_096);
        assert_eq!(settings.write_bytes_max, 1 << 20);
        assert_eq!(settings.calibrated, ["write_bytes_max = 1048576"]);
    }

    #[test]
    fn out_of_range_io_limits_are_rejected_with_their_key() {
        for key in [
            "writes_in_flight_per_partition",
            "write_bytes_max",
            "write_coalesce_bytes",
            "request_bytes_per_connection",
        ] {
            for value in ["0", "9000000000"] {
                let rejected = merged(SettingFlags::default(), &format!("{key} = {value}"));
                assert!(rejected.unwrap_err().message.contains(key));
            }
        }
    }

    #[test]
    fn defaults_match_broker_and_calibration_defaults() {
        let settings = merged(SettingFlags::default(), "").unwrap();
        assert_eq!(settings.io_limits(), IoLimits::default());
        assert_eq!(settings.capacity(), Capacity::default());
        assert_eq!(settings.store_options(), Default::default());
        for tunable in corelog_analysis::search::settings::TUNABLES {
            let rows = rows();
            let row = rows.iter().find(|row| row.key == tunable.setting).unwrap();
            if row.default != "\"auto\"" {
                assert_eq!(row.default, tunable.default.to_string(), "{}", row.key);
            }
            for value in tunable.values {
                merged(SettingFlags::default(), &format!("{} = {value}", row.key)).unwrap();
            }
        }
    }

    #[test]
    fn flag_overrides_file_and_file_overrides_default() {
        let flags = SettingFlags {
            cores: Some(7),
            ..SettingFlags::default()
        };
        let settings = merged(flags, "cores = 3\nzone = \"b\"").unwrap();
        assert_eq!(settings.cores, 7);
        assert_eq!(settings.zone, "b");
        assert_eq!(settings.default_partitions, 1);
    }

    #[test]
    fn file_accepts_units_and_errors_name_the_key() {
        let text = "control_lease_ms = '7d'\nmemory_bytes_per_core = '1GiB'\nzone = '1'";
        let settings = merged(SettingFlags::default(), text).unwrap();
        assert_eq!(settings.control_lease_ms, 604_800_000);
        assert_eq!(settings.memory_bytes_per_core, AutoOr::Value(1 << 30));
        for value in ["'1GiB'", "'soon'", "-1"] {
            let error = parse(&format!("control_lease_ms = {value}")).unwrap_err();
            assert!(error.contains("control_lease_ms"), "{error}");
        }
    }

    #[test]
    fn unknown_key_is_rejected_with_its_name() {
        let error = parse("corse = 3").unwrap_err();
        assert!(error.contains("corse"), "{error}");
        assert!(error.contains("--print-settings"), "{error}");
    }

    #[test]
    fn non_loopback_listener_requires_allow_unauthenticated() {
        let exposed = "kafka_listen = \"10.0.0.1:9092\"";
        let rejected = merged(SettingFlags::default(), exposed).unwrap_err();
        assert_eq!(rejected.code, 2);
        assert!(rejected.message.contains("allow_unauthenticated"));
        let allowed = format!("{exposed}\nallow_unauthenticated = true");
        let settings = merged(SettingFlags::default(), &allowed).unwrap();
        assert_eq!(
            settings.kafka_listener().unwrap().advertised.host,
            "10.0.0.1"
        );
    }

    #[test]
    fn unsafe_authentication_settings_are_rejected() {
        let exposed = "authentication = 'required'\nkafka_listen = '10.0.0.1:9092'";
        for (text, remedy) in [
            (exposed, "allow_plaintext_credentials"),
            ("oauth_jwks = 'keys'\noauth_issuer = 'a'", "oauth_audience"),
            (
                "oauth_jwks = 'http://a'\noauth_issuer = 'a'\noauth_audience = 'a'",
                "https",
            ),
        ] {
            assert!(
                merged(SettingFlags::default(), text)
                    .unwrap_err()
                    .message
                    .contains(remedy)
            );
        }
        merged(
            SettingFlags::default(),
            &format!("{exposed}\nallow_plaintext_credentials = true"),
        )
        .unwrap();
    }

    #[test]
    fn wildcard_listener_requires_advertised_host() {
        let exposed = "kafka_listen = \"0.0.0.0:9092\"\nallow_unauthenticated = true";
        let rejected = merged(SettingFlags::default(), exposed).unwrap_err();
        assert!(rejected.message.contains("advertised_host"));
        let advertised = format!("{exposed}\nadvertised_host = \"queue.example\"");
        let settings = merged(SettingFlags::default(), &advertised).unwrap();
        assert_eq!(
            settings.kafka_listener().unwrap().advertised.host,
            "queue.example"
        );
    }

    #[test]
    fn unusable_addresses_are_rejected_with_their_key() {
        for (key, value) in [
            ("advertised_host", "0.0.0.0"),
            ("advertised_host", "[::]"),
            ("advertised_host", "localhost:9092"),
            ("external_advertised_host", "queue.example"),
            ("external_kafka_listen", "10.0.0.1:9094"),
            ("http_listen", "::1:8080"),
            ("seed_brokers", "a:9192,b"),
        ] {
            let rejected = merged(SettingFlags::default(), &format!("{key} = {value:?}"));
            assert!(rejected.unwrap_err().message.contains(key), "{value}");
        }
    }

    #[test]
    fn listeners_advertise_their_own_host_unless_it_is_a_wildcard() {
        let text = "kafka_listen = 'localhost:1'\nhttp_listen = '[::1]:2'\npeer_listen = '[::]:3'";
        let settings = merged(SettingFlags::default(), text).unwrap();
        let listeners = [
            settings.kafka_listener(),
            settings.http_listener(),
            settings.peer_listener(),
        ];
        let hosts = listeners.map(|listener| listener.unwrap().advertised.host);
        assert_eq!(hosts, ["localhost", "::1", "localhost"]);
    }

    #[test]
    fn inconsistent_limits_are_rejected() {
        for text in [
            "memory_bytes_per_core = 1000",
            "disk_full_free_bytes = 9000\ndisk_low_free_bytes = 1000",
            "memory_bytes_per_core = 20000000\ntail_cache_bytes_per_core = 30000000",
            "partitions_per_topic_max = 10001",
        ] {
            assert!(merged(SettingFlags::default(), text).is_err(), "{text}");
        }
    }
}
