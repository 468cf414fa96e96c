//! Lists of addresses in flags and profiles.

use corelog_net::endpoint::Endpoint;

use crate::failure::Failure;

pub(crate) const KAFKA_PORT: u16 = 9092;
pub(crate) const HTTP_PORT: u16 = 8080;

/// Parses the comma-separated `HOST[:PORT]` list given for `flag`.
pub fn parse_addresses(flag: &str, text: &str, default_port: u16) -> Result<Vec<String>, Failure> {
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    let parse = |item: &str| Endpoint::new(item, default_port).or_else(|_| item.parse());
    match items.map(parse).collect::<Result<Vec<_>, _>>() {
        Ok(list) if list.is_empty() => Err(Failure::usage(format!("{flag}: expected HOST:PORT"))),
        Ok(list) => Ok(list.iter().map(Endpoint::to_string).collect()),
        Err(error) => Err(Failure::usage(format!("{flag}: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_without_a_port_get_the_default_port() {
        let parse = |text| Some(parse_addresses("-b", text, 9092).ok()?.join(" "));
        assert_eq!(
            parse("a, b:1,[::1],[::1]:2").as_deref(),
            Some("a:9092 b:1 [::1]:9092 [::1]:2")
        );
        for text in ["", "a:", "9092", "http://a"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
