//! Tests for request routing.

use corelog_api::TenantPage;
use corelog_api::payloads::SignedToken;
use proptest::prelude::*;

use super::super::limits::{
    BODY_BYTES_MAX, PAGE_SIZE_DEFAULT, PATH_BYTES_MAX, PUBLISH_BODY_BYTES_MAX, QUERY_BYTES_MAX,
    body_bytes_max,
};
use super::super::{ROUTES, Route, RouteSpec, route};
use super::required_query;

fn first_page() -> TenantPage {
    TenantPage {
        tenant: None,
        after: None,
        size: PAGE_SIZE_DEFAULT,
    }
}

/// A path that matches the template of `spec`.
fn example_path(spec: &RouteSpec) -> String {
    let path = spec
        .path
        .replace("{partition}", "0")
        .replace("{offset}", "0")
        .replace("{schema}", "1");
    path.replace(['{', '}'], "")
}

#[test]
fn path_parameters_are_bound_by_name() {
    let get = |path| route("GET", path, None).unwrap();
    assert_eq!(get("/v1/topics"), Route::ListTopics { page: first_page() });
    assert_eq!(
        get("/v1/topics/orders/partitions/2/messages/17"),
        Route::ReadMessage {
            topic: "orders".into(),
            partition: 2,
            offset: 17,
            query: Default::default()
        }
    );
    assert_eq!(
        get("/v1/objects/token"),
        Route::GetObject {
            token: SignedToken("token".into())
        }
    );
    assert_eq!(
        route("POST", "/v1/groups/billing/redrives/1f:pause", None).unwrap(),
        Route::PauseRedrive {
            group: "billing".into(),
            id: "1f".into()
        }
    );
}

#[test]
fn routes_match_only_their_path_and_method() {
    for spec in ROUTES {
        let method = spec.method;
        let path = &example_path(spec);
        let found = route(method, path, required_query(path)).unwrap();
        assert_eq!(found.spec().label, spec.label);
        let with_slash = route(method, &format!("{path}/"), None).unwrap_err();
        assert_eq!(with_slash.status(), 404, "{path}/");
        for other in [
            "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "TRACE", "get",
        ] {
            match route(other, path, required_query(path)) {
                Ok(found) => {
                    assert_eq!(
                        found.spec().method,
                        if other == "HEAD" { "GET" } else { other }
                    );
                    assert_eq!(found.spec().path, spec.path);
                }
                Err(problem) => {
                    let response = problem.into_response();
                    assert_eq!(response.status, 405, "{other} {path}");
                    assert!(!response.allow.unwrap().split(", ").any(|m| m == other));
                    assert!(response.allow.unwrap().split(", ").any(|m| m == method));
                }
            }
        }
    }
}

#[test]
fn path_table_lists_supported_methods() {
    let mut served = Vec::new();
    for spec in ROUTES {
        let path = example_path(spec);
        let Ok(Route::Options { allow }) = route("OPTIONS", &path, None) else {
            panic!("OPTIONS {path}")
        };
        assert_eq!(allow.contains("GET"), allow.contains("HEAD"));
        for method in allow.split(", ") {
            let found = route(method, &path, required_query(&path));
            served.push(
                found
                    .unwrap_or_else(|_| panic!("{method} {path}"))
                    .spec()
                    .label,
            );
        }
        let rejected = route("TRACE", &path, None).unwrap_err().into_response();
        assert_eq!(rejected.allow, Some(allow));
    }
    let served: std::collections::BTreeSet<_> = served.into_iter().collect();
    assert_eq!(served.len(), ROUTES.len() + 1, "{served:?}");
}

#[test]
fn labels_are_distinct() {
    let labels: std::collections::BTreeSet<_> = ROUTES.iter().map(|spec| spec.label).collect();
    assert_eq!(labels.len(), ROUTES.len());
}

#[test]
fn unknown_paths_return_404() {
    for path in [
        "",
        "/",
        "v1/topics",
        "/v1",
        "/v2/topics",
        "/v1/topics//messages:publish",
        "//v1/topics",
        "/v1/topics/orders/messages:fetch",
        "/v1/groups/g/messages:publish",
        "/v1/groups/g/x",
        "/v1/topics/a/b/c",
        "/v1/topics/a/partitions/0",
        "/v1/topics/a/partitions/0/messages/0/0",
        "/health",
        "/v1/producers/7",
        "/v1/Topics",
    ] {
        assert_eq!(
            route("POST", path, None).unwrap_err().status(),
            404,
            "{path}"
        );
    }
}

#[test]
fn names_are_percent_decoded_after_the_split() {
    assert_eq!(
        route("GET", "/v1/groups/a%2Fb%20%C3%A9%252F", None).unwrap(),
        Route::DescribeGroup {
            group: "a/b é%2F".into(),
            query: Default::default()
        }
    );
    assert!(matches!(
        route("POST", "/v1/topics/orders/messages%3apublish", None),
        Ok(Route::Publish { .. })
    ));
    for bad in ["%", "%2", "%zz", "a%+1", "%ff", "%00"] {
        let problem = route("GET", &format!("/v1/groups/{bad}"), None).unwrap_err();
        assert_eq!(problem.status(), 400, "{bad}");
    }
}

#[test]
fn long_paths_and_queries_are_414() {
    let long = format!("/v1/groups/{}", "g".repeat(PATH_BYTES_MAX));
    assert_eq!(route("GET", &long, None).unwrap_err().status(), 414);
    let long = "a".repeat(QUERY_BYTES_MAX + 1);
    assert_eq!(
        route("GET", "/v1/topics", Some(&long))
            .unwrap_err()
            .status(),
        414
    );
}

#[test]
fn query_parameters_are_validated_per_route() {
    assert_eq!(
        route("GET", "/v1/topics", Some("page_token=a%2Bb+c&page_size=10")).unwrap(),
        Route::ListTopics {
            page: TenantPage {
                tenant: None,
                after: Some("a+b c".into()),
                size: 10
            }
        }
    );
    for query in [
        "page_size=0",
        "page_size=10001",
        "page_size=x",
        "page_size",
        "page_size=5&page_size=7",
        "page_token=a&page_token=a",
        "offset=1",
        "page_token=%",
    ] {
        let problem = route("GET", "/v1/groups", Some(query)).unwrap_err();
        assert_eq!(problem.status(), 400, "{query}");
    }
    let problem = route("POST", "/v1/topics", Some("x=1")).unwrap_err();
    assert_eq!(problem.status(), 400);
    assert_eq!(
        route("GET", "/metrics", Some("name=up")).unwrap(),
        Route::Metrics
    );
    assert_eq!(
        route("GET", "/v1/topics", Some("")).unwrap(),
        Route::ListTopics { page: first_page() }
    );
}

#[test]
fn invalid_partition_or_offset_in_path_returns_400() {
    for (partition, offset) in [
        ("-1", "0"),
        ("+1", "0"),
        ("4294967296", "0"),
        ("0", "x"),
        ("0", "9223372036854775808"),
    ] {
        let path = format!("/v1/topics/t/partitions/{partition}/messages/{offset}");
        assert_eq!(route("GET", &path, None).unwrap_err().status(), 400);
    }
}

#[test]
fn publish_query_sets_message_fields() {
    let parse = |query: &str| route("POST", "/v1/topics/t/messages:publish", Some(query));
    let query = "message_key=a%26b&partition=2&created_at_ms=5&header=source:a:b&header=source:";
    let Ok(Route::Publish { parameters, .. }) = parse(query) else {
        panic!("failed to parse query {query}")
    };
    assert!(!parameters.is_empty());
    assert_eq!(parameters.message_key.as_deref(), Some("a&b"));
    assert_eq!(parameters.partition, Some(2));
    let headers = [("source", "a:b"), ("source", "")];
    assert_eq!(
        parameters.headers,
        headers.map(|(name, value)| (name.to_owned(), value.to_owned()))
    );
    for rejected in [
        "partition=x",
        "partition=1&partition=1",
        "header=source",
        "payload=a",
        &"header=a:b&".repeat(101)[..],
    ] {
        let status = parse(rejected).unwrap_err().status();
        assert!([400, 414].contains(&status), "{rejected}");
    }
}

#[test]
fn query_errors_name_the_parameter() {
    for (query, detail) in [
        ("partition=x", "partition must be between 0 and 4294967295"),
        ("message_id=a&message_id=b", "duplicate field `message_id`"),
        ("key=a", "`key`, expected one of `message_key`"),
        ("message_key=%ff", "must be UTF-8"),
    ] {
        let problem = route("POST", "/v1/topics/t/messages:publish", Some(query)).unwrap_err();
        assert!(problem.detail().contains(detail), "{problem:?}");
    }
}

#[test]
fn body_limit_depends_on_route() {
    let publish = route("POST", "/v1/topics/t/messages:publish", None).unwrap();
    assert_eq!(body_bytes_max(&publish), PUBLISH_BODY_BYTES_MAX);
    assert_eq!(body_bytes_max(&Route::CreateTopic), BODY_BYTES_MAX);
    assert_eq!(body_bytes_max(&Route::Live), 0);
}

proptest! {
    #[test]
    fn routing_arbitrary_request_does_not_panic(method in "\\PC{0,8}", path in "/?(v1|%|/|:|topics|groups|\\PC){0,12}", query in "\\PC{0,30}") {
        let _ = route(&method, &path, Some(&query));
    }
}
