//! The table of the settings that are read only at startup. A row has the description, the key, the type, the default and
//! optionally the valid range. The settings that can also change at runtime are the fields of [`Config`].

use std::path::PathBuf;

use corelog_engine::limits::{
    BLOCK_BYTES, FETCHES_WAITING_PER_CORE_MAX, KEY_MAP_BYTES_DEFAULT, OFFSETS_TOPIC_PARTITIONS,
    PEER_ROUND_TRIP_MS_MAX, WRITE_BYTES_MAX,
};
use corelog_engine::log::LogSettings;
use corelog_engine::metadata::Config;
use corelog_engine::store::StoreSettings;
use corelog_runtime::IoBackend;
use corelog_store::StoreOptions;

use super::setting::Row;
use super::{AuthenticationMode, AutoOr, ClientAuth, List, PeerTlsMode, SettingsError, TlsMode};

macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $key:ident: $type:ty = $default:expr $(, range $range:expr)?;
    )*) => {
        /// The settings with which a broker starts.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $($(#[doc = $doc])+ pub $key: $type,)*
            /// The startup values of the cluster settings.
            pub config: Config,
            /// The settings taken from the calibration file, each formatted as `key = value`.
            pub calibrated: Vec<String>,
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($key: $default,)* config: Config::default(), calibrated: Vec::new() }
            }
        }

        impl Settings {
            pub(super) fn check_ranges(&self) -> Result<(), SettingsError> {
                $($(self.check_range(stringify!($key), self.$key, $range)?;)?)*
                Ok(())
            }
        }

        pub(super) const ROWS: &[Row] = &[$(Row {
            key: stringify!($key),
            description: concat!($($doc),+),
            field: |settings| &mut settings.$key,
        },)*];
    };
}

settings! {
    /// Data directory. Created if it does not exist.
    data_dir: PathBuf = PathBuf::from("/var/lib/corelog");
    /// One directory for each drive, in place of `data_dir`. A new one needs `corelog cluster drive format`. The flag and the variable separate them with commas.
    data_dirs: List<PathBuf> = List::default();
    /// Ids of drives that are permanently gone. The broker gives up any replicas that were still on them.
    removed_drives: List<String> = List::default();
    /// How long one of several drives may hang before it counts as failed, in milliseconds.
    drive_timeout_ms: u64 = 20_000, range 3_000..=3_600_000;
    /// Id of this broker, unique in its cluster.
    broker_id: u32 = 1;
    /// Availability zone of this broker.
    zone: String = String::from("a");
    /// Number of cores; 0 chooses it from the CPU topology, as far as the CPU quota and the memory and open-file limits allow.
    cores: usize = 0;
    /// The CPUs that each run one core, such as `2-15,18-31`; empty to choose them from the topology.
    cpus: String = String::new();
    /// Listen address for Kafka clients.
    kafka_listen: String = String::from("127.0.0.1:9092");
    /// Listen address for HTTP clients.
    http_listen: String = String::from("127.0.0.1:8080");
    /// Number of Kafka nodes that this broker advertises on `virtual_nodes_listen`, from 1 to the
    /// number of cores. Each node has its own cores. 0 disables the listener.
    virtual_nodes: u16 = 0;
    /// Listen address of the first virtual node. The other nodes use consecutive ports.
    virtual_nodes_listen: String = String::from("127.0.0.1:9192");
    /// Host advertised to clients; empty for the host of `kafka_listen`.
    advertised_host: String = String::new();
    /// Port advertised to Kafka clients, for use behind a port mapping; 0 for the port of `kafka_listen`.
    advertised_port: u16 = 0;
    /// HTTP port advertised to the command line; 0 for the port of `http_listen`.
    http_advertised_port: u16 = 0;
    /// A second Kafka listener, for clients in another network; empty for none. Its clients receive the external
    /// addresses of all brokers.
    external_kafka_listen: String = String::new();
    /// Host advertised on the external listener; empty for the host of `external_kafka_listen`.
    external_advertised_host: String = String::new();
    /// Port advertised on the external listener; 0 for the port of `external_kafka_listen`.
    external_advertised_port: u16 = 0;
    /// Port of the external host that leads to `http_listen`; 0 to give external clients the internal HTTP address.
    external_http_advertised_port: u16 = 0;
    /// Listen address for other brokers; empty for a standalone broker. The following ports are
    /// also used, one per core.
    peer_listen: String = String::new();
    /// Host advertised to other brokers; empty for the host of `peer_listen`, or for
    /// `advertised_host` if `peer_listen` is on `0.0.0.0` or `[::]`.
    peer_advertised_host: String = String::new();
    /// Comma-separated `peer_listen` addresses of brokers to contact when joining the cluster;
    /// empty for the first broker. A broker with data uses them to find members whose addresses
    /// changed.
    seed_brokers: String = String::new();
    /// Ignore `seed_brokers` if none of them accepts a connection at startup, so that a broker
    /// without data creates a new cluster. Set it on one broker, for the first start only.
    create_cluster: bool = false;
    /// File containing the shared secret with which brokers authenticate each other. Keep it
    /// private. It is reloaded when it changes. During a rotation, a line `---` and a second accepted secret follow.
    cluster_secret_file: PathBuf = PathBuf::new();
    /// The longest round trip between two brokers, in milliseconds, up to 250. Set it on all brokers if the zones are in
    /// different regions. It lengthens the timeouts of replication and of the control plane.
    peer_round_trip_ms: u64 = 0, range 0..=PEER_ROUND_TRIP_MS_MAX;
    /// How long a stopping broker may take to move its leaders and clients to other brokers, in milliseconds. With 0, they fail over
    /// after it has exited.
    shutdown_handover_ms: u64 = 240_000;
    /// TLS on all client listeners: `off`, `optional` (TLS and plaintext on the same ports) or `required`.
    tls: TlsMode = TlsMode::Off;
    /// PEM file with the certificate of this broker, followed by any intermediates. All TLS files are reloaded when they change.
    tls_certificate_file: PathBuf = PathBuf::new();
    /// PEM file with the unencrypted private key of `tls_certificate_file`.
    tls_key_file: PathBuf = PathBuf::new();
    /// PEM file with the CAs that issue client certificates; empty to request no client certificate.
    tls_client_ca_file: PathBuf = PathBuf::new();
    /// Whether a client certificate is `optional` or `required`.
    tls_client_auth: ClientAuth = ClientAuth::Optional;
    /// Mutual TLS between brokers: `off`, `optional` (accepts TLS), `preferred` (also connects with TLS) or `required` (also
    /// rejects plaintext). Change it by one step per rolling restart.
    peer_tls: PeerTlsMode = PeerTlsMode::Off;
    /// PEM file with the certificate presented to other brokers; empty for `tls_certificate_file`.
    peer_tls_certificate_file: PathBuf = PathBuf::new();
    /// PEM file with the unencrypted private key of `peer_tls_certificate_file`.
    peer_tls_key_file: PathBuf = PathBuf::new();
    /// PEM file with the CAs that issue the certificates of brokers.
    peer_tls_ca_file: PathBuf = PathBuf::new();
    /// `required`: clients must authenticate. `optional`: a client without credentials is an operator, and credentials
    /// are verified if presented.
    authentication: AuthenticationMode = AuthenticationMode::Required;
    /// File with the password of the operator `admin`, which is created if the cluster has no operator. If empty, a standalone
    /// broker that requires authentication generates the password, as `initial-operator-password` in its data directory.
    initial_operator_password_file: PathBuf = PathBuf::new();
    /// Apply `initial_operator_password_file` even if the cluster has an operator. For recovery from a lost password.
    reset_operator_password: bool = false;
    /// Accept passwords, SCRAM and tokens from other machines without TLS, for example behind a proxy that terminates TLS.
    allow_plaintext_credentials: bool = false;
    /// Path or https URL of the JSON Web Key Set that verifies bearer tokens; empty to reject all tokens.
    oauth_jwks: String = String::new();
    /// PEM file with the CA certificates for the `oauth_jwks` URL; empty for those of the operating system.
    oauth_jwks_ca_file: PathBuf = PathBuf::new();
    /// Interval between reloads of `oauth_jwks`, in milliseconds. A token with an unknown key id causes an earlier reload.
    oauth_jwks_refresh_ms: u64 = 300_000;
    /// The `iss` claim that tokens must have.
    oauth_issuer: String = String::new();
    /// The audience that tokens must have.
    oauth_audience: String = String::new();
    /// The token claim that holds the audience. Set it to `client_id` only if the issuer sends no `aud`, as Amazon Cognito does:
    /// the broker then accepts all tokens of that client, whichever service they were issued for.
    oauth_audience_claim: String = String::from("aud");
    /// The token claim that holds the user name.
    oauth_subject_claim: String = String::from("sub");
    /// Comma-separated host names that anonymous HTTP clients may use, besides IP addresses, names without a dot and the
    /// broker's advertised hosts. The restriction prevents DNS rebinding.
    http_allowed_hosts: String = String::new();
    /// Whether the HTTP listener serves the web console at `/`.
    console: bool = true;
    /// URL of the schema registry with which the command line and the console decode messages; empty for none. `{tenant}`
    /// stands for the name of the caller's tenant. Without it, only the tenant `default` has a registry.
    schema_registry_url: String = String::new();
    /// PEM file with the CA certificates for `schema_registry_url`; empty for those of the operating system.
    schema_registry_ca_file: PathBuf = PathBuf::new();
    /// File with `USER:PASSWORD` for basic authentication at the schema registry; empty for none.
    schema_registry_credentials_file: PathBuf = PathBuf::new();
    /// Allow client listeners on non-loopback addresses even though `authentication` is `optional`.
    allow_unauthenticated: bool = false;
    /// Memory budget of each core for requests, responses and the cache of recent batches, in bytes.
    /// `auto`: a quarter of the process's memory limit divided by `cores`, from 16 MiB to 1 GiB.
    memory_bytes_per_core: AutoOr<usize> = AutoOr::Auto;
    /// The part of that budget that the cache of recent batches may use, in bytes. `auto`: a quarter. If both settings are
    /// `auto`, the cache grows until the budgets of all cores take half of the memory above 16 GiB.
    tail_cache_bytes_per_core: AutoOr<usize> = AutoOr::Auto;
    /// Additional memory of each core for group members and committed offsets, in bytes.
    /// `auto`: a quarter of `memory_bytes_per_core`.
    group_bytes_per_core: AutoOr<usize> = AutoOr::Auto;
    /// Free bytes on disk below which no topics or partitions are created.
    /// `auto`: `disk_full_free_bytes` plus five minutes of writes, within 1% to 4% of each volume; more on a small one.
    disk_low_free_bytes: AutoOr<u64> = AutoOr::Auto;
    /// Free bytes on disk below which publishes are rejected; reads and deletion continue.
    /// `auto`: 20 seconds of writes, within 0.25% to 1% of each volume; more on a small one. At most half of an explicit `disk_low_free_bytes`.
    disk_full_free_bytes: AutoOr<u64> = AutoOr::Auto;
    /// Disk space that all logs together may allocate ahead of their data, in bytes.
    /// `auto`: 5% of the volume, at most 2 GiB per core.
    preallocation_bytes: AutoOr<u64> = AutoOr::Auto;
    /// Size of each core's journal, which combines small writes to many partitions, in bytes; 0 disables it. It takes as much
    /// disk space, and as much memory outside the budget. `auto`: 64 MiB, at most an eighth of that budget and 1% of the volume.
    journal_bytes_per_core: AutoOr<u64> = AutoOr::Auto;
    /// A core uses its journal while at least this many partitions have a small write in flight, or a quarter as many start one
    /// of less than 8 KiB together. `auto`: 8.
    journal_partitions_min: AutoOr<usize> = AutoOr::Auto;
    /// Client connections per core. Above it, only health and admin requests are served.
    /// `auto`: one per 32 KiB of `memory_bytes_per_core`, at most 20,000. Always lowered to fit the open-file limit.
    connections_per_core_max: AutoOr<usize> = AutoOr::Auto;
    /// Maximum fetches that wait for data on one core. Several tenants together get a quarter more.
    fetches_waiting_per_core_max: usize = FETCHES_WAITING_PER_CORE_MAX, range 1..=usize::MAX;
    /// Partitions of the internal topics for groups and for transactions, from 1 to 1,024. Each is coordinated by one core. Only the broker that creates the cluster uses it.
    coordinator_partitions: u32 = OFFSETS_TOPIC_PARTITIONS, range 1..=1_024;
    /// Memory for the state of idempotent producers on each core, in bytes, in addition to `memory_bytes_per_core`. `auto`: an
    /// eighth of that, and at least 8 MiB. New producers are throttled when active ones fill it.
    producer_state_bytes_per_core: AutoOr<usize> = AutoOr::Auto;
    /// Memory for the leases, parked-message indexes and read buffers of share groups on each core, in bytes, in addition to
    /// `memory_bytes_per_core`. `auto`: a quarter of that. A partition that reaches its part takes on no new messages.
    share_bytes_per_core: AutoOr<usize> = AutoOr::Auto;
    /// Object store for large payloads and tiered segments: `s3://BUCKET/PATH`, `gs://BUCKET/PATH`, `az://CONTAINER/PATH` or
    /// `file:///DIRECTORY`. If empty, a standalone broker with one drive uses `objects` in `data_dir`, and any other has no store. Use the same
    /// store on every broker.
    object_store_url: String = String::new();
    /// Comma-separated `key=value` options of the store, such as `region` or `endpoint`, without secrets. They override the
    /// provider's environment variables.
    object_store_options: String = String::new();
    /// File with further options of the store, one `key = value` per line, including credentials; empty for none. It is
    /// reloaded when it changes.
    object_store_options_file: PathBuf = PathBuf::new();
    /// Let clients transfer large payloads directly to and from an S3 store that passes the probe. Disable it if clients
    /// cannot reach the store.
    object_store_presigned_urls: bool = StoreOptions::default().presigned_urls;
    /// Time limit of a request to the store including its retries, in milliseconds. One attempt may take a third of it.
    object_store_timeout_ms: u64 = StoreOptions::default().timeout.as_millis() as u64, range 100..=600_000;
    /// Cache of each core for reads of tiered segments, in bytes. At most a quarter of `memory_bytes_per_core` is used.
    remote_cache_bytes_per_core: usize = StoreSettings::default().cache_bytes;
    /// Maximum size of each core's key map for compaction, in bytes, in addition to `memory_bytes_per_core`. It is allocated
    /// on demand, at about 24 bytes per key. A log with more new keys takes several passes.
    compaction_map_bytes_per_core: usize = KEY_MAP_BYTES_DEFAULT, range 1 << 10..=64 << 30;
    /// Kernel interface for I/O: `io_uring`, `epoll` (with a thread pool for files), or `auto`, which prefers io_uring and falls
    /// back to epoll with a warning. Durability is the same.
    io_backend: IoBackend = IoBackend::Auto;
    /// How long an idle core busy-polls before it sleeps, in microseconds.
    busy_poll_us: u64 = 0, range 0..=1_000_000;
    /// Maximum concurrent durable writes per partition, from 1 to 64.
    writes_in_flight_per_partition: usize = LogSettings::default().writes_in_flight_max, range 1..=64;
    /// Maximum size of a durable write in bytes, from 64 KiB to 8 MiB.
    write_bytes_max: usize = LogSettings::default().write_bytes_max, range 16 * BLOCK_BYTES..=WRITE_BYTES_MAX;
    /// While a partition has a write in flight, pending data below this size is coalesced into the
    /// next write. In bytes, at most 8 MiB.
    write_coalesce_bytes: usize = LogSettings::default().parallel_bytes_min, range 1..=WRITE_BYTES_MAX;
    /// Maximum bytes of in-flight requests per Kafka connection, from 64 KiB to 1 GiB. At the
    /// limit, the broker pauses reading from the connection.
    request_bytes_per_connection: usize = 32 << 20, range 64 << 10..=1 << 30;
    /// Bytes that a core keeps in flight on the disk while several tenants use it, from 64 KiB to
    /// 64 MiB. A larger window raises their total throughput and the latency of quiet tenants.
    shared_disk_window_bytes: usize = 256 << 10, range 64 << 10..=64 << 20;
    /// How long a core may collect small publishes before it writes them, in microseconds, up to 50,000; 0 disables it. A core
    /// waits only while requests arrive at a rate of at least three in that time, and rarely unless clients keep sending during the wait.
    commit_window_us: u64 = 4_000, range 0..=50_000;
    /// File written by `corelog tune calibrate` on this machine; empty for none. Its values apply
    /// to settings that are not set explicitly.
    calibration_file: PathBuf = PathBuf::new();
}
