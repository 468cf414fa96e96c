//! Checks the OpenAPI document against the routes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::super::openapi::document::{document, render};
use super::super::{ROUTES, route};

fn operations(document: &Value) -> impl Iterator<Item = (&str, &str, &Value)> {
    let paths = document["paths"].as_object().unwrap().iter();
    paths.flat_map(|(path, methods)| {
        let methods = methods.as_object().unwrap().iter();
        methods.map(|(method, operation)| (path.as_str(), method.as_str(), operation))
    })
}

#[test]
fn generated_document_is_up_to_date() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/http/openapi/generated.json"
    );
    let generated = render(&document()) + "\n";
    assert_eq!(generated.parse::<Value>().unwrap(), document());
    if std::env::var("CORELOG_UPDATE").is_ok_and(|value| value == "1") {
        std::fs::write(path, &generated).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == generated,
        "{path} is stale; run `CORELOG_UPDATE=1 cargo test -p corelog-net openapi`"
    );
}

#[test]
fn documented_operations_match_routes() {
    let document = document();
    let documented = operations(&document);
    let documented =
        documented.map(|(path, method, _)| format!("{} {path}", method.to_uppercase()));
    let served = ROUTES
        .iter()
        .map(|route| format!("{} {}", route.method, route.path));
    assert_eq!(
        documented.collect::<BTreeSet<_>>(),
        served.collect::<BTreeSet<_>>()
    );
}

#[test]
fn operation_ids_and_media_types_match_routes() {
    for (path, method, operation) in operations(&document()) {
        let path = path.replace("{partition}", "0").replace("{offset}", "0");
        let route = route(&method.to_uppercase(), &path.replace(['{', '}'], ""), None).unwrap();
        assert_eq!(operation["operationId"], route.label());
        let bodies = operation["requestBody"]["content"].as_object();
        let documented = bodies.into_iter().flat_map(|bodies| bodies.keys());
        let accepted = route.media_types().iter();
        assert_eq!(
            documented.map(String::as_str).collect::<BTreeSet<_>>(),
            accepted.copied().collect::<BTreeSet<_>>(),
            "{path}"
        );
    }
}

#[test]
fn all_references_resolve_and_all_schemas_are_used() {
    let document = document();
    let text = document.to_string();
    let mut referenced = BTreeSet::new();
    for reference in text.split("\"$ref\":\"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
        referenced.insert(pointer.to_owned());
    }
    for name in document["components"]["schemas"]
        .as_object()
        .unwrap()
        .keys()
    {
        let pointer = format!("/components/schemas/{name}");
        assert!(referenced.contains(&pointer), "{name} is not used");
    }
}
