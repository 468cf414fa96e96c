//! The regions of the reference pages that are generated from declarations in the code.
//!
//! Crates below the harness include this file by its path, so it may use only the standard library.

use std::path::Path;
use std::{env, fs};

/// Compares `text` with the lines between `<!-- generated: REGION -->` and `<!-- end -->` in `page`, a path from the
/// root of the repository. With `CORELOG_UPDATE=1` it rewrites them, so one test must handle all regions of a page
/// that its executable generates.
///
/// # Panics
/// Panics if the region is missing or out of date.
pub fn assert_generated(page: &str, region: &str, text: &str) {
    let directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let mut candidates = directories.map(|directory| directory.join(page));
    let path = candidates.find(|path| path.exists()).expect(page);
    let old = fs::read_to_string(&path).expect(page);
    let start = format!("<!-- generated: {region} -->\n");
    let (before, rest) = old.split_once(&start).expect(&start);
    let (_, after) = rest.split_once("<!-- end -->").expect(&start);
    let new = format!("{before}{start}\n{text}\n<!-- end -->{after}");
    if env::var("CORELOG_UPDATE").is_ok_and(|value| value == "1") {
        fs::write(&path, new).expect(page);
    } else {
        assert!(
            old == new,
            "the region `{region}` of {page} is out of date; run `CORELOG_UPDATE=1 ./test unit`"
        );
    }
}

/// Formats a Markdown table.
pub fn table<const COLUMNS: usize>(
    header: [&str; COLUMNS],
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> String {
    let head = [header.map(String::from), ["---"; COLUMNS].map(String::from)];
    let lines = head.into_iter().chain(rows).map(|row| {
        let cells = row.map(|cell| cell.replace('|', "\\|"));
        format!("| {} |\n", cells.join(" | "))
    });
    lines.collect()
}

/// Formats a code span, or nothing if `text` is empty.
pub fn code(text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!("`{text}`")
    }
}
