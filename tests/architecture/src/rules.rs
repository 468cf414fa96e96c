//! Per-file source checks: restricted APIs, naming and `SAFETY` comments.

use super::Violation;
use super::service_layer::{SERVICE_SOURCES, TRUSTED_SOURCES};
use super::source::{SourceFile, code_only, has_word, is_identifier, is_under, without_tests};

/// Words that are too vague for file and type names.
pub const VAGUE_WORDS: [&str; 9] = [
    "manager", "helper", "helpers", "util", "utils", "common", "misc", "impl", "v2",
];

/// Restricts an API to certain paths. Test code is exempt.
#[derive(Clone, Copy, Debug)]
pub struct ApiRestriction {
    /// Description of the API for error messages.
    pub subject: &'static str,
    /// Source patterns that indicate use of the API.
    pub patterns: &'static [&'static str],
    /// Path prefixes to which the restriction applies. Empty means the whole repository.
    pub scope: &'static [&'static str],
    /// Path prefixes that are exempt. In both lists, `*` stands for one directory.
    pub allowed: &'static [&'static str],
}

/// The source directories of the crates that make up the engine.
const ENGINE_SOURCES: [&str; 4] = [
    "engine/src/",
    "engine/base/src/",
    "engine/log/src/",
    "engine/metadata/src/",
];

/// All API restrictions.
pub const API_RESTRICTIONS: &[ApiRestriction] = &[
    ApiRestriction {
        subject: "std; the engine uses only core and alloc",
        patterns: &["std::"],
        scope: &ENGINE_SOURCES,
        allowed: &[],
    },
    ApiRestriction {
        subject: "changes of the metadata image that bypass its records",
        patterns: &[".fields_for_tests("],
        scope: &[],
        allowed: &[],
    },
    ApiRestriction {
        subject: "authorization, which the service layer performs",
        patterns: &["authorize", "Authorizer", "RequestClass", "Catalog::new"],
        scope: &[
            "shard/src/",
            "shard/api/src/",
            "shard/node/src/",
            "net/src/kafka/",
            "net/src/http/",
        ],
        allowed: &[
            "shard/api/src/service/",
            "shard/api/src/*/service.rs",
            "shard/api/src/*/service/",
            "shard/api/src/authentication/",
        ],
    },
    ApiRestriction {
        subject: "access to cores or metadata that bypasses the service layer",
        patterns: &[
            "Principal",
            "send_to_core",
            "send_to_owner",
            "core_senders",
            "call_support",
            "commit_metadata",
            "forwarder",
            "ToCore",
            "GroupAction",
            "ListAfter",
            "GroupResponse",
            "RequestResult",
            ".step(",
            ".report(",
            ".image(",
            "topic_named",
            "topics_of",
        ],
        scope: &["shard/api/src/", "net/src/kafka/"],
        allowed: &TRUSTED_SOURCES,
    },
    ApiRestriction {
        subject: "types of a client protocol, which the adapters convert",
        patterns: &[
            "corelog_net::http",
            "corelog_net::kafka",
            "corelog_net::{",
            "corelog_wire",
            "corelog_api",
            "hyper",
            "http::",
            "kafka::",
        ],
        scope: &SERVICE_SOURCES,
        allowed: &[],
    },
    ApiRestriction {
        subject: "reactor internals",
        patterns: &["io_uring::", "async_task"],
        scope: &[],
        allowed: &["shard/runtime/src/"],
    },
    ApiRestriction {
        subject: "tokio, which must stay off the data path",
        patterns: &["tokio"],
        scope: &[],
        allowed: &[
            "control/",
            "client/",
            "examples/",
            "shard/node/src/support",
            "shard/runtime/src/channel",
            "shard/store/",
            "src/",
            "tools/",
            "tests/",
            "benches/",
        ],
    },
    ApiRestriction {
        subject: "clock access",
        patterns: &["Instant::now", "SystemTime"],
        scope: &[],
        allowed: &[
            "shard/src/clock",
            "shard/runtime/src/clock",
            "shard/store/",
            "client/src/admin",
            "client/src/transport",
            "control/",
            "src/",
            "tools/",
            "tests/",
            "benches/",
        ],
    },
    ApiRestriction {
        subject: "the clock of tests, which must not control a production broker",
        patterns: &["TestClock"],
        scope: &[],
        allowed: &["shard/runtime/src/test_clock", "tests/"],
    },
    ApiRestriction {
        subject: "randomness",
        patterns: &["getrandom", "rand::", "thread_rng"],
        scope: &[],
        allowed: &[
            "shard/src/randomness",
            "shard/runtime/src/randomness",
            "shard/store/",
            "client/src/transport",
            "src/",
            "tools/",
            "tests/",
            "benches/",
        ],
    },
    ApiRestriction {
        subject: "channels",
        patterns: &["flume", "shared_channel", "mpsc"],
        scope: &[],
        allowed: &[
            "shard/runtime/src/",
            "shard/node/src/support",
            "shard/src/support_handles",
            "shard/store/",
            "control/",
            "tests/",
            "benches/",
        ],
    },
    ApiRestriction {
        subject: "unbounded queues",
        patterns: &["unbounded", "unbounded_channel"],
        scope: &[],
        allowed: &["tests/architecture/src/"],
    },
    ApiRestriction {
        subject: "panics on absent values",
        patterns: &[".unwrap()"],
        scope: &[
            "engine/", "net/", "shard/", "control/", "client/", "tools/", "tuning/", "src/",
        ],
        allowed: &[],
    },
    ApiRestriction {
        subject: "threads and I/O in a pure crate",
        patterns: &["std::thread", "std::fs", "std::net", "std::process"],
        scope: &["engine/", "net/api/", "net/wire/"],
        allowed: &[],
    },
];

/// Reports uses of restricted APIs outside their allowed paths.
pub fn check_restricted_apis(files: &[SourceFile], rules: &[ApiRestriction]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.is_rust() && !file.is_test())
    {
        let code = without_tests(&code_only(&file.text));
        for rule in rules.iter().filter(|rule| applies(rule, &file.path)) {
            // One search of the file is much cheaper than one for each line.
            if !rule.patterns.iter().any(|word| code.contains(word)) {
                continue;
            }
            for (index, line) in code.lines().enumerate() {
                if let Some(word) = rule.patterns.iter().find(|word| has_word(line, word)) {
                    let location = match rule.allowed {
                        [] => "not allowed here".to_owned(),
                        locations => format!("allowed only in {}", locations.join(", ")),
                    };
                    let reason = format!("`{word}` ({}) is {location}", rule.subject);
                    violations.push(Violation::new(&file.path, index + 1, reason));
                }
            }
        }
    }
    violations
}

fn applies(rule: &ApiRestriction, path: &str) -> bool {
    let in_scope = rule.scope.is_empty() || is_under(path, rule.scope);
    in_scope && !is_under(path, rule.allowed)
}

/// Checks that each crate of the engine declares `no_std`.
pub fn check_engine_no_std(files: &[SourceFile]) -> Vec<Violation> {
    let is_crate_root = |file: &&SourceFile| {
        let directory = file.path.strip_suffix("lib.rs");
        directory.is_some_and(|directory| ENGINE_SOURCES.contains(&directory))
    };
    let roots = files.iter().filter(is_crate_root);
    roots
        .filter(|file| !code_only(&file.text).contains("#![no_std]"))
        .map(|file| Violation::new(&file.path, 1, "the engine must be `#![no_std]`"))
        .collect()
}

/// Reports variables that are named `it`.
pub fn check_variable_names(files: &[SourceFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        for (index, line) in code_only(&file.text).lines().enumerate() {
            if has_word(line, "it") {
                violations.push(Violation::new(
                    &file.path,
                    index + 1,
                    "name `it` after what it holds",
                ));
            }
        }
    }
    violations
}

/// Reports file and type names that contain one of [`VAGUE_WORDS`].
pub fn check_names(files: &[SourceFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files {
        let parts = file
            .path
            .split(|character: char| !character.is_ascii_alphanumeric());
        for word in parts.filter(|part| is_vague_word(part)) {
            violations.push(Violation::new(
                &file.path,
                1,
                format!("vague word `{word}` in a file name"),
            ));
        }
        if !file.is_rust() {
            continue;
        }
        for (index, line) in code_only(&file.text).lines().enumerate() {
            let Some(name) = declared_type(line) else {
                continue;
            };
            for word in camel_words(name).iter().filter(|word| is_vague_word(word)) {
                let reason = format!("vague word `{word}` in the type name `{name}`");
                violations.push(Violation::new(&file.path, index + 1, reason));
            }
        }
    }
    violations
}

fn is_vague_word(word: &str) -> bool {
    VAGUE_WORDS.contains(&word.to_ascii_lowercase().as_str())
}

/// The name of the type that a line declares.
fn declared_type(line: &str) -> Option<&str> {
    const KEYWORDS: [&str; 5] = ["struct", "enum", "trait", "type", "union"];
    let mut words = line.split_whitespace();
    words.find(|word| KEYWORDS.contains(word))?;
    let name = words.next()?;
    let end = name
        .bytes()
        .position(|byte| !is_identifier(byte))
        .unwrap_or(name.len());
    (end > 0).then(|| &name[..end])
}

/// Splits a camel-case name into words.
fn camel_words(name: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for character in name.chars() {
        match words.last_mut() {
            Some(word) if !character.is_ascii_uppercase() => word.push(character),
            _ => words.push(character.to_string()),
        }
    }
    words
}

/// Reports `unsafe` code without a preceding safety comment.
pub fn check_safety_comments(files: &[SourceFile]) -> Vec<Violation> {
    /// Allows for a long comment and for attributes between the comment and the block.
    const LINES_ABOVE_MAX: usize = 12;
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let lines: Vec<&str> = file.text.lines().collect();
        for (index, line) in code_only(&file.text).lines().enumerate() {
            let is_unsafe = ["unsafe {", "unsafe impl", "unsafe fn"]
                .iter()
                .any(|prefix| has_word(line, prefix));
            let above = &lines[index.saturating_sub(LINES_ABOVE_MAX)..=index];
            let has_comment = above
                .iter()
                .any(|line| line.contains("SAFETY:") || line.contains("# Safety"));
            if is_unsafe && !has_comment {
                violations.push(Violation::new(
                    &file.path,
                    index + 1,
                    "`unsafe` without a `// SAFETY:` comment",
                ));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(violations: &[Violation]) -> Vec<usize> {
        violations.iter().map(|violation| violation.line).collect()
    }

    #[test]
    fn restrictions_apply_outside_allowed_paths_and_tests() {
        for rule in API_RESTRICTIONS {
            for word in rule.patterns {
                let text = format!("// {word}\nfn f() {{ x {word} ; }}\n");
                let scope = rule.scope.first().unwrap_or(&"engine/src/");
                let bad = SourceFile::new(&format!("{scope}sample.rs"), &text);
                let violations = check_restricted_apis(&[bad], &[*rule]);
                assert_eq!(lines(&violations), [2], "{word} was not detected");
                for location in rule.allowed {
                    let good = SourceFile::new(&format!("{location}sample.rs"), &text);
                    assert!(check_restricted_apis(&[good], &[*rule]).is_empty());
                }
                let tested = format!("#[cfg(test)]\nmod tests {{\n{text}}}\n");
                let test = SourceFile::new(&format!("{scope}sample.rs"), &tested);
                assert!(check_restricted_apis(&[test], &[*rule]).is_empty());
            }
        }
    }

    #[test]
    fn detects_engine_without_no_std() {
        let good = SourceFile::new("engine/src/lib.rs", "//! x\n#![no_std]\n");
        assert!(check_engine_no_std(&[good]).is_empty());
        let bad = SourceFile::new("engine/src/lib.rs", "//! #![no_std]\n");
        assert_eq!(lines(&check_engine_no_std(&[bad])), [1]);
    }

    #[test]
    fn detects_vague_names() {
        for word in VAGUE_WORDS {
            let file = SourceFile::new(&format!("src/log_{word}.rs"), "");
            assert_eq!(lines(&check_names(&[file])), [1]);
            let mut camel = word.to_owned();
            camel[..1].make_ascii_uppercase();
            let text = format!("fn f() {{}}\npub(crate) struct Log{camel}<T>(T);\n");
            let file = SourceFile::new("src/a.rs", &text);
            assert_eq!(lines(&check_names(&[file])), [2]);
        }
        let good = SourceFile::new("src/commonly.rs", "struct Utility;\nimpl Utility {}\n");
        assert!(check_names(&[good]).is_empty());
    }

    #[test]
    fn detects_missing_safety_comment() {
        let bad = SourceFile::new("src/a.rs", "fn f() {\n unsafe { g() }\n}\n");
        assert_eq!(lines(&check_safety_comments(&[bad])), [2]);
        let good = SourceFile::new("src/a.rs", "// SAFETY: g is fine\nunsafe { g() }\n");
        assert!(check_safety_comments(&[good]).is_empty());
    }
}
