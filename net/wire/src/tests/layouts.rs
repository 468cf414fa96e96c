//! Snapshots of every fully populated message, at each version that changes its layout.
//!
//! Unlike round trips, snapshots detect swapped fields. Each line of `layouts.txt` was decoded and
//! re-encoded to identical bytes by kafka-python 3.0 or, for KIP-848, KIP-932 and transactions, the Java client 4.4.
//! Both use Kafka's own schemas. ApiVersions responses were checked with error code 0, because
//! kafka-python otherwise decodes them as version 0. After changing a message, verify the line printed by
//! the failing test in the same way. No other client implements corelog's extensions, so their lines only
//! detect changes. The Java client keeps the extension of a ShareGroupHeartbeat request as an unknown tagged field.

use std::fmt::{Debug, Write};

use super::MessageVisitor;
use super::sample::{Fill, Sample, Source};
use crate::api::{ApiKey, Message, for_each_message};

#[derive(Default)]
struct Layouts {
    lines: Vec<String>,
    last: [Option<(ApiKey, String)>; 2],
}

impl MessageVisitor for Layouts {
    fn visit<M: Message + Sample + Debug + PartialEq + Clone>(
        &mut self,
        version: i16,
        request: bool,
    ) {
        let message = M::sample(&mut Source::new(0, Fill::Full), version, false);
        let bytes = message.encode(version).unwrap().into_bytes();
        let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
            write!(hex, "{byte:02x}").unwrap();
            hex
        });
        let layout = Some((M::API, hex.clone()));
        let last = &mut self.last[usize::from(request)];
        if *last != layout {
            let direction = if request { "request" } else { "response" };
            let name = M::API.name();
            self.lines
                .push(format!("{name} {direction} {version} {hex}"));
            *last = layout;
        }
    }
}

#[test]
fn layouts_match_independently_verified_snapshots() {
    let mut layouts = Layouts::default();
    for_each_message(&mut layouts);
    let expected: Vec<&str> = include_str!("layouts.txt").lines().collect();
    let lines = layouts.lines.iter();
    let unknown: Vec<&String> = lines.filter(|line| !expected.contains(&&***line)).collect();
    assert!(
        unknown.is_empty(),
        "layouts missing from layouts.txt:\n{unknown:#?}"
    );
    assert_eq!(layouts.lines, expected);
}
