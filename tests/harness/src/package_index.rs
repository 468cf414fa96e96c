//! Realistic test data: the lines of Debian's package index, keyed by package name.

use std::fs;
use std::io;
use std::process::Command;

/// Directory of apt's downloaded indexes.
const APT_LISTS: &str = "/var/lib/apt/lists";
/// The installed package database, present on every Debian system.
const DPKG_STATUS: &str = "/var/lib/dpkg/status";

/// A `(key, line)` pair. Neither contains a newline, the key contains no tab, and the line is not
/// empty.
pub type KeyedLine = (String, String);

/// Returns the first `count` lines.
///
/// Reads apt's indexes, then the output of `apt-cache dumpavail`. If more lines are needed, repeats
/// the dpkg status file with a round number prefixed to each line.
///
/// # Errors
/// Fails if none of these sources is available.
pub fn keyed_lines(count: usize) -> io::Result<Vec<KeyedLine>> {
    let mut lines = Vec::with_capacity(count);
    for path in index_files()? {
        let text = output(Command::new("/usr/lib/apt/apt-helper").args(["cat-file", &path]))?;
        collect(&text, count, &mut lines);
    }
    if lines.len() < count
        && let Ok(text) = output(Command::new("apt-cache").arg("dumpavail"))
    {
        collect(&text, count, &mut lines);
    }
    let mut round = 0;
    while lines.len() < count {
        let text = fs::read_to_string(DPKG_STATUS)?;
        let mut more = Vec::new();
        collect(&text, count - lines.len(), &mut more);
        if more.is_empty() {
            return Err(io::Error::other(format!("{DPKG_STATUS} lists no packages")));
        }
        round += 1;
        lines.extend(
            more.into_iter()
                .map(|(key, line)| (key, format!("{round} {line}"))),
        );
    }
    Ok(lines)
}

fn index_files() -> io::Result<Vec<String>> {
    let Ok(entries) = fs::read_dir(APT_LISTS) else {
        return Ok(Vec::new());
    };
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path().to_string_lossy().into_owned();
        let is_uncompressed = path.ends_with("_Packages");
        if is_uncompressed || path.contains("_Packages.") {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn output(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        let program = command.get_program().to_string_lossy().into_owned();
        return Err(io::Error::other(format!("{program}: {}", output.status)));
    }
    String::from_utf8(output.stdout).map_err(io::Error::other)
}

/// Appends the lines of an index until there are `count`. Skips the blank lines that separate
/// packages.
fn collect(text: &str, count: usize, lines: &mut Vec<KeyedLine>) {
    let mut package = "";
    for line in text.lines().filter(|line| !line.is_empty()) {
        if lines.len() >= count {
            return;
        }
        if let Some(name) = line.strip_prefix("Package: ") {
            package = name;
        }
        lines.push((package.to_owned(), line.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_keyed_by_enclosing_package() {
        let mut lines = Vec::new();
        collect(
            "Package: a\nSize: 1\n\nPackage: b\nSize: 2\n",
            3,
            &mut lines,
        );
        let expected = [("a", "Package: a"), ("a", "Size: 1"), ("b", "Package: b")];
        let expected: Vec<KeyedLine> = expected
            .iter()
            .map(|(key, line)| ((*key).to_owned(), (*line).to_owned()))
            .collect();
        assert_eq!(lines, expected);
    }
}
