//! Checks the OpenAPI document against the routes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::super::openapi::document::{document, render};
use super::super::openapi::generators::{forms, items, members};
use super::super::{ROUTES, route};
use super::required_query;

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
        let path = path
            .replace("{partition}", "0")
            .replace("{offset}", "0")
            .replace("{schema}", "1");
        let path = path.replace(['{', '}'], "");
        let route = route(&method.to_uppercase(), &path, required_query(&path)).unwrap();
        assert_eq!(operation["operationId"], route.spec().label);
        let body = &operation["requestBody"];
        let documented = members(&body["content"]).map(|(media_type, _)| media_type);
        let description = body["description"].as_str().unwrap_or_default();
        let synonym = description.split('`').nth(1);
        let accepted = route.spec().media_types().iter();
        assert_eq!(
            documented.chain(synonym).collect::<BTreeSet<_>>(),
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

/// Checks a schema and the parts of it that generators read.
fn assert_translatable(schema: &Value, path: &str) {
    if schema["type"].to_string().contains("integer") {
        let is_narrow = match schema["maximum"].as_u64() {
            Some(maximum) => i32::try_from(maximum).is_ok(),
            None => schema["format"] == "int32",
        };
        assert!(
            is_narrow || schema["format"] == "int64",
            "{path} needs int64"
        );
    }
    let has_rules = schema["not"].is_object() || forms(schema).next().is_some();
    assert!(
        !has_rules || schema["properties"].is_null(),
        "{path} has rules across fields"
    );
    let unnamed = forms(schema).chain(schema.get("items"));
    for (name, part) in members(&schema["properties"]).chain(unnamed.map(|part| ("*", part))) {
        let path = format!("{path}.{name}");
        assert_ne!(part["type"], "object", "{path} is not a component");
        assert_translatable(part, &path);
    }
}

#[test]
fn schemas_suit_client_generators() {
    let document = document();
    let mut constants = BTreeSet::new();
    for (name, schema) in members(&document["components"]["schemas"]) {
        assert_translatable(schema, name);
        let go_name = schema["x-go-name"].as_str().unwrap_or(name);
        assert!(!go_name.ends_with("Response"), "{name}");
        for (index, value) in items(&schema["enum"]).enumerate() {
            let constant = schema["x-enum-varnames"][index].as_str().unwrap();
            assert!(constants.insert(constant), "{name}: {value} is ambiguous");
        }
    }
    for (name, header) in members(&document["components"]["headers"]) {
        assert_translatable(&header["schema"], name);
    }
}

#[test]
fn operations_suit_client_generators() {
    for (path, _, operation) in operations(&document()) {
        for parameter in items(&operation["parameters"]) {
            assert_translatable(&parameter["schema"], path);
        }
        let responses = members(&operation["responses"]);
        let successes = responses.filter(|(status, _)| status.starts_with('2'));
        let mut bodies = Vec::from_iter(successes.map(|(_, response)| &response["content"]));
        let results = bodies
            .iter()
            .filter_map(|body| body["application/json"]["schema"]["$ref"].as_str());
        assert!(BTreeSet::from_iter(results).len() <= 1, "{path}");
        bodies.push(&operation["requestBody"]["content"]);
        for body in bodies {
            let json = members(body).filter(|(media_type, _)| media_type.ends_with("json"));
            assert!(json.count() <= 1, "{path}");
            for (media_type, media) in members(body) {
                assert_ne!(members(&media["schema"]).count(), 0, "{path}: {media_type}");
            }
        }
    }
}
