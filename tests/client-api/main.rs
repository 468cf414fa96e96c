//! Compares a crate's public API with its checked-in listing to detect accidental breaking changes.
//!
//! Usage: `client-api RUSTDOC_JSON LISTING [write]`. With `write`, the listing is updated instead.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::process::ExitCode;

use public_api::Builder;

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [rustdoc_json, path, rest @ ..] = arguments.as_slice() else {
        return Err("usage: client-api RUSTDOC_JSON LISTING [write]".into());
    };
    // Blanket and auto trait implementations would only add noise.
    let api = Builder::from_rustdoc_json(rustdoc_json)
        .omit_blanket_impls(true)
        .omit_auto_trait_impls(true)
        .build()?
        .to_string();
    if rest.first().is_some_and(|argument| argument == "write") {
        fs::write(path, api)?;
        return Ok(ExitCode::SUCCESS);
    }
    let listing = fs::read_to_string(path)?;
    let current = BTreeSet::from_iter(api.lines());
    let recorded = BTreeSet::from_iter(listing.lines());
    for removed in recorded.difference(&current) {
        println!("removed (breaking change): {removed}");
    }
    for added in current.difference(&recorded) {
        println!("added: {added}");
    }
    if current == recorded {
        println!("{} items match {path}", current.len());
        return Ok(ExitCode::SUCCESS);
    }
    println!(
        "The public API has changed. If this is intended, run `CORELOG_UPDATE=1 ./test \
         docs` and list removed items in CHANGELOG.md."
    );
    Ok(ExitCode::FAILURE)
}
