//! Checks that the top-level modules of a crate do not import each other in a cycle, and that the
//! controller's modules form layers.
//!
//! A dependency is a path through the crate root in code other than tests. An item that the root
//! re-exports belongs to the module that it comes from.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Violation;
use super::source::{SourceFile, code_only, without_tests};

/// Stands for the items that the root defines itself.
const ROOT: &str = "mod.rs";

/// The modules that each top-level module uses.
type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// The directories whose `mod.rs` declares its modules from the lowest layer to the highest.
const LAYERED: [&str; 1] = ["engine/src/controller/"];

/// Reports modules that are part of a cycle.
pub fn check_module_cycles(files: &[SourceFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for root in files {
        let Some(directory) = source_directory(root) else {
            continue;
        };
        let graph = dependencies(root, directory, "crate::", files);
        for module in graph.keys() {
            if let Some(cycle) = shortest_cycle(&graph, module) {
                let reason = format!(
                    "modules form the cycle {}; move the shared items into a lower module",
                    cycle.join(" -> ")
                );
                violations.push(Violation::new(&root.path, 1, reason));
            }
        }
    }
    violations
}

/// Reports modules in [`LAYERED`] that use a later module, or an item of the `mod.rs` itself.
pub fn check_module_layers(files: &[SourceFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for directory in LAYERED {
        let path = format!("{directory}mod.rs");
        let Some(root) = files.iter().find(|file| file.path == path) else {
            violations.push(Violation::new(&path, 1, "the file is missing"));
            continue;
        };
        let (_, in_crate) = directory.split_once("src/").unwrap_or_default();
        let root_path = format!("crate::{}", in_crate.replace('/', "::"));
        let line_of = |module: &str| {
            let declaration = format!("mod {module};");
            let mut lines = root.text.lines();
            lines.position(|line| line.ends_with(&declaration))
        };
        for (module, used) in dependencies(root, directory, &root_path, files) {
            let Some(line) = line_of(module) else {
                continue;
            };
            for other in used {
                if line_of(other).is_none_or(|other_line| other_line > line) {
                    let reason = format!(
                        "`{module}` uses `{other}`, which is in a higher layer; move the shared items into a lower module"
                    );
                    violations.push(Violation::new(&path, line + 1, reason));
                }
            }
        }
    }
    violations
}

/// The directory of `file`, if it is the root of a crate.
fn source_directory(file: &SourceFile) -> Option<&str> {
    let directory = file
        .path
        .strip_suffix("lib.rs")
        .or(file.path.strip_suffix("main.rs"))?;
    directory.ends_with("src/").then_some(directory)
}

/// `root_path` is the absolute path of the module `root`, such as `crate::`.
fn dependencies<'a>(
    root: &SourceFile,
    directory: &str,
    root_path: &str,
    files: &'a [SourceFile],
) -> Graph<'a> {
    let mut sources = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.is_rust() && !file.is_test() && file.path != root.path)
    {
        if let Some(path) = file.path.strip_prefix(directory) {
            let path = path.trim_end_matches(".rs").trim_end_matches("/mod");
            sources.push((Vec::from_iter(path.split('/')), file));
        }
    }
    let mut owners = BTreeMap::from_iter(sources.iter().map(|(path, _)| (path[0], path[0])));
    let root_code = without_tests(&code_only(&root.text));
    for statement in root_code.split(';') {
        let words = words(statement).skip_while(|word| *word != "use");
        let mut path = words.filter(|word| !matches!(*word, "use" | "self" | "crate"));
        if let Some(&module) = path.next().and_then(|first| owners.get(first)) {
            for item in path {
                owners.entry(item).or_insert(module);
            }
        }
    }

    let mut graph = Graph::new();
    for (path, file) in &sources {
        let code = without_tests(&code_only(&file.text));
        let used = graph.entry(path[0]).or_default();
        for prefix in [root_path.to_owned(), "super::".repeat(path.len())] {
            for (start, _) in code.match_indices(&prefix) {
                let names = first_segments(&code[start + prefix.len()..]);
                used.extend(names.iter().map(|name| owners.get(name).unwrap_or(&ROOT)));
            }
        }
        used.remove(path[0]);
    }
    graph
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    let words = code.split(|character: char| !character.is_alphanumeric() && character != '_');
    words.filter(|word| !word.is_empty())
}

/// The first segment of the path at the start of `code`, or of each path in the group `{a::b, c}`.
fn first_segments(code: &str) -> Vec<&str> {
    if !code.starts_with('{') {
        return Vec::from_iter(words(code).next());
    }
    let mut segments = Vec::new();
    let mut depth = 0;
    for (index, character) in code.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        if depth == 0 {
            break;
        }
        let rest = code[index + character.len_utf8()..].trim_start();
        if depth == 1 && matches!(character, '{' | ',') && !rest.starts_with('}') {
            segments.extend(words(rest).next());
        }
    }
    segments
}

/// The shortest path from `start` back to itself, with both ends.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut paths = VecDeque::from([vec![start]]);
    let mut seen = BTreeSet::new();
    while let Some(path) = paths.pop_front() {
        for &next in graph.get(path.last()?).into_iter().flatten() {
            let longer = [&path[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                paths.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles(low: &str) -> usize {
        let files = [
            SourceFile::new(
                "x/src/lib.rs",
                "mod high; mod low; pub use high::{Top, other::Peak};",
            ),
            SourceFile::new("x/src/high.rs", "use crate::low::Bottom;"),
            SourceFile::new("x/src/low/part.rs", low),
        ];
        check_module_cycles(&files).len()
    }

    #[test]
    fn every_form_of_path_closes_a_cycle() {
        for code in [
            "use crate::high::Top;",
            "use crate::{low::{a, b}, high::Top,};",
            "fn f() { crate::Peak::new() }",
            "use super::super::Top;",
        ] {
            assert_eq!(cycles(code), 2, "{code}");
        }
    }

    #[test]
    fn layered_module_uses_only_earlier_ones() {
        for (code, violations) in [
            ("use super::low::Bottom; use crate::ids::BrokerId;", 0),
            ("use super::high::Top;", 1),
            ("use crate::controller::high::Top;", 1),
            ("use super::Controller;", 1),
        ] {
            let files = [
                (
                    "mod.rs",
                    "mod low;\nmod middle;\nmod high;\nstruct Controller;",
                ),
                ("low.rs", ""),
                ("middle.rs", code),
                ("high.rs", ""),
            ];
            let files =
                files.map(|(name, text)| SourceFile::new(&[LAYERED[0], name].concat(), text));
            assert_eq!(check_module_layers(&files).len(), violations, "{code}");
        }
    }

    #[test]
    fn comments_tests_and_paths_within_a_module_are_no_dependencies() {
        for code in [
            "/// [`crate::high`]",
            "#[cfg(test)] mod tests { use crate::high::Top; }",
            "use super::Top;",
            "use crate::{low::{a, high}};",
        ] {
            assert_eq!(cycles(code), 0, "{code}");
        }
    }
}
