//! Checks that the kernel lets TCP fill a link between regions.
//!
//! A connection carries at most one socket buffer per round trip. The broker leaves the size to the kernel, because
//! `SO_SNDBUF` and `SO_RCVBUF` disable autotuning and by default have a far lower limit (`tcp(7)`).

use corelog_engine::limits::WINDOW_EXTENSION_BYTES_MAX;

/// The rate that one replication link should be able to reach.
const LINK_BYTES_PER_MS: u64 = 400_000;

/// The kernel uses up to half of a buffer for bookkeeping.
const OVERHEAD_FACTOR: u64 = 2;

/// Returns a notice for each limit of the kernel that is too low for this round trip.
pub(crate) fn check(round_trip_ms: u64) -> impl Iterator<Item = String> {
    ["tcp_wmem", "tcp_rmem"]
        .into_iter()
        .filter_map(move |name| {
            let limits = std::fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).ok()?;
            notice(name, &limits, round_trip_ms)
        })
}

/// `limits` has the minimum, the default and the maximum size in bytes.
fn notice(name: &str, limits: &str, round_trip_ms: u64) -> Option<String> {
    let bytes_max: u64 = limits.split_whitespace().nth(2)?.parse().ok()?;
    let in_transit = (LINK_BYTES_PER_MS * round_trip_ms).min(WINDOW_EXTENSION_BYTES_MAX as u64);
    let needed = OVERHEAD_FACTOR * in_transit;
    (bytes_max < needed).then(|| {
        format!(
            "net.ipv4.{name} allows {bytes_max} bytes, which limits each replication link to at most {} MB/s at a round \
             trip of {round_trip_ms} ms; raise its third value to {needed}",
            bytes_max / round_trip_ms / 1_000
        )
    })
}

#[cfg(test)]
mod tests {
    use super::notice;

    #[test]
    fn default_buffers_are_reported_only_between_regions() {
        let default = "4096\t16384\t4194304\n";
        assert_eq!(notice("tcp_wmem", default, 0), None);
        assert_eq!(notice("tcp_wmem", "4096 16384 64000000", 80), None);
        let text = notice("tcp_wmem", default, 80).unwrap();
        assert!(
            text.contains("52 MB/s") && text.ends_with("64000000"),
            "{text}"
        );
    }
}
