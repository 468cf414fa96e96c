//! Checks that the Kafka and HTTP adapters call only the `pub` functions of the service layer.
//!
//! The layer's other functions may skip authorization. Visibility cannot hide them, because the services of different
//! subjects call each other, and each shares a parent module with its adapters.

use std::collections::BTreeMap;

use super::Violation;
use super::source::{SourceFile, code_only, has_word, is_under, without_tests};

const CRATE_SOURCES: &str = "shard/api/src/";

/// The service layer.
pub const SERVICE_SOURCES: [&str; 3] = [
    "shard/api/src/service/",
    "shard/api/src/*/service.rs",
    "shard/api/src/*/service/",
];

/// The service layer, and the modules that determine a request's principal. Any other file of the crate counts as an adapter.
pub const TRUSTED_SOURCES: [&str; 5] = [
    SERVICE_SOURCES[0],
    SERVICE_SOURCES[1],
    SERVICE_SOURCES[2],
    "shard/api/src/authentication/",
    "shard/api/src/forwarded/",
];

/// Reports adapters that name an internal function of the service layer.
pub fn check_service_internals(files: &[SourceFile]) -> Vec<Violation> {
    let sources = files
        .iter()
        .filter(|file| file.path.starts_with(CRATE_SOURCES) && file.is_rust() && !file.is_test())
        .map(|file| (&file.path, without_tests(&code_only(&file.text))));
    let sources = Vec::from_iter(sources);

    let mut internals = BTreeMap::new();
    for (path, code) in &sources {
        if is_under(path, &SERVICE_SOURCES) {
            let names = code
                .lines()
                .filter_map(|line| internal_function(path, line));
            internals.extend(names.map(|name| (name, path)));
        }
    }

    let mut violations = Vec::new();
    for (path, code) in &sources {
        if is_under(path, &TRUSTED_SOURCES) {
            continue;
        }
        for (name, owner) in internals.iter().filter(|(name, _)| code.contains(**name)) {
            let uses = [
                format!("{name}("),
                format!("{name}::<"),
                format!("::{name}"),
            ];
            for (index, line) in code.lines().enumerate() {
                if uses.iter().any(|usage| has_word(line, usage)) {
                    let reason = format!(
                        "`{name}` is internal to the service layer ({owner}); call a `pub` function, \
                         or rename one of the two if this is another `{name}`"
                    );
                    violations.push(Violation::new(path, index + 1, reason));
                }
            }
        }
    }
    violations
}

/// The name of the function that `line` declares, if it is not `pub` but the compiler lets an adapter call it.
fn internal_function<'a>(path: &str, line: &'a str) -> Option<&'a str> {
    let (scope, declaration) = line.trim_start().strip_prefix("pub(")?.split_once(')')?;
    let parent_has_adapters = path.ends_with("/service.rs") || path.ends_with("/service/mod.rs");
    if scope == "super" && !parent_has_adapters {
        return None;
    }
    let (_, signature) = declaration.split_once(" fn ")?;
    signature.split(['(', '<']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(declaration: &str, path: &str, code: &str) -> usize {
        let files = [
            SourceFile::new("shard/api/src/share/service.rs", declaration),
            SourceFile::new(&format!("{CRATE_SOURCES}{path}"), code),
        ];
        check_service_internals(&files).len()
    }

    #[test]
    fn detects_adapters_that_use_internal_functions() {
        for declaration in [
            "pub(crate) fn peek() {}",
            "pub(super) async fn peek<T>() {}",
        ] {
            for path in ["share/http.rs", "groups/kafka/offsets.rs", "mirror.rs"] {
                for code in ["x.peek(1)", "x.peek::<u8>()", "x.map(Service::peek)"] {
                    assert_eq!(violations(declaration, path, code), 1, "{path}: {code}");
                }
            }
        }
    }

    #[test]
    fn allows_public_functions_and_calls_within_the_layer() {
        assert_eq!(
            violations("pub fn peek() {}", "share/http.rs", "x.peek()"),
            0
        );
        for path in [
            "service/routing.rs",
            "groups/service.rs",
            "groups/service/lag.rs",
        ] {
            assert_eq!(violations("pub(crate) fn peek() {}", path, "x.peek()"), 0);
        }
    }
}
