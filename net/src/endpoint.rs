//! Parsing and formatting of `HOST:PORT` (RFC 3986, section 3.2.2).
//!
//! Invariants:
//! 1. A host is stored without brackets, as the Kafka protocol and the resolver expect it.
//! 2. An IPv6 host is enclosed in brackets wherever a port follows it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::str::FromStr;

use corelog_engine::metadata::Address;

/// Length limits of a DNS name and of one of its labels (RFC 1035, section 2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// An unresolved host and a TCP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// A host name, an IPv4 address, or an IPv6 address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Endpoint {
    /// Validates `host`. An IPv6 address may be given with or without brackets.
    ///
    /// # Errors
    /// A message for the operator if `host` is neither a host name nor an IP address.
    pub fn new(host: &str, port: u16) -> Result<Self, String> {
        let bracketed = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let bare = bracketed.unwrap_or(host);
        // Unlike `Ipv6Addr`, a socket address may have a numeric scope id.
        let is_ipv6 = format!("[{bare}]:0").parse::<SocketAddrV6>().is_ok();
        if !is_ipv6 && host.parse::<Ipv4Addr>().is_err() && !is_host_name(host) {
            return Err(format!("`{host}` is not a host name or an IP address"));
        }
        let host = bare.to_owned();
        Ok(Self { host, port })
    }

    /// Parses a comma-separated list, ignoring white space and empty items.
    ///
    /// # Errors
    /// A message for the operator about the first invalid item.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let items = text.split(',').map(str::trim);
        items
            .filter(|item| !item.is_empty())
            .map(str::parse)
            .collect()
    }

    /// Whether the host is `0.0.0.0` or `::`, which can be bound but not advertised.
    pub fn is_wildcard(&self) -> bool {
        let address = self.host.parse::<IpAddr>();
        address.is_ok_and(|address| address.to_canonical().is_unspecified())
    }
}

/// Underscores are allowed because container runtimes generate names that contain them.
fn is_host_name(host: &str) -> bool {
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label =
        |label: &str| (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_allowed);
    let is_numeric = name
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    // A container id may consist of digits, but the resolver reads a 32-bit number as an address.
    let resembles_ipv4 = is_numeric && (name.contains('.') || name.parse::<u32>().is_ok());
    name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) && !resembles_ipv4
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.rsplit_once(':');
        parts
            .filter(|(host, _)| host.starts_with('[') || !host.contains(':'))
            .and_then(|(host, port)| Self::new(host, port.parse().ok()?).ok())
            .ok_or_else(|| {
                format!("invalid address `{text}`: give HOST:PORT, such as 127.0.0.1:9092, [::1]:9092 or localhost:9092")
            })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl From<&Address> for Endpoint {
    fn from(address: &Address) -> Self {
        Self {
            host: address.host.clone(),
            port: address.port,
        }
    }
}

/// The local address of a listener and the address that is advertised for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerAddress {
    /// The address to bind. Port 0 selects a free port.
    pub bind: SocketAddr,
    /// The address to advertise. Port 0 stands for the bound port.
    pub advertised: Endpoint,
}

impl ListenerAddress {
    /// A listener on 127.0.0.1 that advertises its own address.
    pub fn loopback(port: u16) -> Self {
        let host = Ipv4Addr::LOCALHOST.to_string();
        Self {
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            advertised: Endpoint { host, port: 0 },
        }
    }

    /// The metadata entry for this listener, named `listener`.
    pub fn registration(&self, listener: &str) -> Address {
        Address {
            listener: listener.to_owned(),
            host: self.advertised.host.clone(),
            port: match self.advertised.port {
                0 => self.bind.port(),
                port => port,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_round_trip() {
        for (text, host) in [
            ("10.0.0.1:1", "10.0.0.1"),
            ("[::1]:65535", "::1"),
            ("[::]:0", "::"),
            ("[::ffff:10.0.0.1]:1", "::ffff:10.0.0.1"),
            ("[fe80::1%2]:1", "fe80::1%2"),
            ("stack_broker-1.example.:1", "stack_broker-1.example."),
            ("123456789012:1", "123456789012"),
        ] {
            let parsed = text
                .parse()
                .map(|endpoint: Endpoint| (endpoint.to_string(), endpoint.host));
            assert_eq!(parsed, Ok((text.to_owned(), host.to_owned())));
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        let cases = "|host|:1|host:|host:65536|::1|::1:1|[::1]|[::1:1|[host]:1|[10.0.0.1]:1|10.0.0.256:1|0:1|a..b:1|a b:1|http://a:1";
        for text in cases.split('|') {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }
}
