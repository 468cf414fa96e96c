//! Generates the lists of operations and errors in `docs/http.md`.

#[path = "../../../../tests/harness/src/reference.rs"]
mod regions;

use std::collections::BTreeSet;

use corelog_engine::rejection::Rejection;

use self::regions::{assert_generated, code, table};
use super::super::ROUTES;
use super::super::openapi::document::document;
use super::super::problem::HttpError;

const PAGE: &str = "docs/http.md";

#[test]
fn reference_lists_the_operations_and_errors() {
    let document = document();
    let rows = ROUTES.iter().map(|route| {
        let operation = &document["paths"][route.path][route.method.to_lowercase()];
        [
            code(&format!("{} {}", route.method, route.path)),
            operation["summary"].as_str().unwrap().into(),
        ]
    });
    assert_generated(PAGE, "operations", &table(["Request", "Purpose"], rows));

    let rejections = Rejection::ALL.iter();
    let errors = rejections
        .map(|rejection| (rejection.http_status(), rejection.label(), rejection.text()))
        .chain(HttpError::ALL.iter().map(|error| error.describe()));
    let rows = BTreeSet::from_iter(errors)
        .into_iter()
        .map(|(status, kind, title)| [status.to_string(), code(kind), title.into()]);
    assert_generated(PAGE, "errors", &table(["Status", "Type", "Meaning"], rows));
}
