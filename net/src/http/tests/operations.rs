//! Checks the operations that clients send, and the types that they decode, against the broker.

use bytes::Bytes;
use corelog_api::payloads::SignedToken;
use corelog_api::share::PausedQuery;
use corelog_api::{Operation, Raw, operations};
use corelog_batch::RecordHeaders;
use corelog_engine::ids::{Offset, PartitionIndex};

use super::super::fetch::fetch_response;
use super::super::{Message, ROUTES, route};
use super::required_query;

/// The label of the route that serves `operation`.
fn label<T>(operation: Operation<T>) -> &'static str {
    let (path, query) = match operation.target().split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (operation.target(), None),
    };
    let route = route(operation.method(), path, query).unwrap();
    match operation.body() {
        Some(body) => assert!(
            route.spec().media_types().contains(&body.media_type),
            "{operation:?}"
        ),
        None => assert!(route.spec().media_types().is_empty(), "{operation:?}"),
    }
    route.spec().label
}

#[test]
fn each_form_of_request_reaches_its_route() {
    let token = SignedToken("a-b.c".into());
    let upload = operations::put_object(&token, &Raw::default());
    assert_eq!(upload.target(), "/v1/objects/a-b.c");
    assert_eq!(label(upload), "put_object");
    assert_eq!(label(operations::list_topics()), "list_topics");
    assert_eq!(label(operations::finalize_upgrade()), "finalize_upgrade");
    assert_eq!(
        label(operations::read_message("{offset}", 0, 0)),
        "read_message"
    );
    let change = operations::change_topic("t", &Default::default());
    assert_eq!(label(change), "change_topic");
    let paused = operations::list_paused_keys("g", &PausedQuery::of("t"));
    assert_eq!(label(paused), "list_paused_keys");
    assert_eq!(
        label(operations::publish_payload("t", Vec::new())),
        "publish"
    );
    assert_eq!(
        label(operations::preview_redrive("g", Default::default())),
        "create_redrive"
    );
}

/// A client would send the placeholder of a parameter that `call` omits.
#[test]
fn every_path_parameter_is_declared() {
    for spec in ROUTES {
        let segments = spec.path.split('{').skip(1);
        let names = Vec::from_iter(segments.map(|rest| rest.split('}').next().unwrap()));
        let mut path = spec.path.to_owned();
        for name in &names {
            path = path.replace(&format!("{{{name}}}"), "1");
        }
        let parsed = route(spec.method, &path, required_query(&path)).unwrap();
        assert_eq!(parsed.spec().label, spec.label);
        let fields = format!("{parsed:?}");
        for name in names {
            assert!(
                fields.contains(&format!(" {name}: ")),
                "{fields} lacks {name}"
            );
        }
    }
}

#[test]
fn encoded_message_decodes_to_the_shared_type() {
    let message = Message {
        topic: "t".into(),
        partition: PartitionIndex(1),
        offset: Offset(7),
        timestamp_ms: Some(5),
        key: Some(Bytes::from_static(&[0, 255])),
        message_id: Some("id".into()),
        headers: RecordHeaders::default(),
        payload: Some(Bytes::from_static(b"text")),
        payload_ref: None,
        delivery: None,
        envelope: None,
        transaction: None,
    };
    let response = fetch_response(&[message], &[]);
    let decoded = operations::read_messages("t", &Default::default())
        .decode(&response.body)
        .unwrap();
    assert_eq!(
        decoded.messages[0].message_key_base64.as_deref(),
        Some("AP8=")
    );
    assert_eq!(serde_json::json!(decoded), super::json(&response));
}
