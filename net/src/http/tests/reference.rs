//! Checks the examples in `docs/http.md` against the implementation.

use super::super::acls::{CreateAclsBody, DeleteAclsBody};
use super::super::cluster::ClusterChange;
use super::super::config::ChangeConfigRequest;
use super::super::dead_letters::{DeadLetterBody, DeadLetterQuery};
use super::super::deletion::DeleteMessagesBody;
use super::super::drives::DriveChange;
use super::super::fetch::{FetchBody, ReadBody};
use super::super::group::{HeartbeatBody, JoinBody, JoiningClient, LeaveBody};
use super::super::group_settings::ChangeGroupSettingsBody;
use super::super::limits::body_bytes_max;
use super::super::offsets::CommitBody;
use super::super::paused::SkipBody;
use super::super::payloads::{DownloadBody, UploadBody};
use super::super::producers::ProducerBody;
use super::super::publish::PublishBody;
use super::super::redrives::RedriveBody;
use super::super::reset::ResetBody;
use super::super::search::SearchBody;
use super::super::share::{AckBody, ExtendBody, NackBody};
use super::super::store::{AbortRestoreRequest, CheckBody, RestoreBody};
use super::super::tenants::{ChangeTenantBody, CreateTenantBody, QuotasBody};
use super::super::topics::{ChangeTopicBody, CreateTopicBody};
use super::super::trace::TraceBody;
use super::super::transactions::TransactionBody;
use super::super::users::{ChangeUserBody, CreateUserBody};
use super::super::{Problem, ROUTES, Route, parse_body, plan_publish, route};
use super::context;

const REFERENCE: &str = include_str!("../../../../docs/http.md");

/// Returns the method, path with query, and body of each example.
fn examples() -> Vec<(String, String, String)> {
    let mut examples = Vec::new();
    for start in REFERENCE
        .match_indices("\n    curl ")
        .map(|(at, text)| at + text.len())
    {
        let rest = &REFERENCE[start..];
        let at = rest.find("$B").unwrap();
        let (options, url) = (&rest[..at], &rest[at + 2..]);
        let url = url.split(['\n', '"', ' ']).next().unwrap();
        let body = options.split("--json '").nth(1);
        let body = body.and_then(|rest| rest.split('\'').next());
        let payload = options.contains("--data-binary").then_some("raw payload");
        let body = body.or(payload).unwrap_or_default();
        let explicit_method = options
            .split("-X ")
            .nth(1)
            .and_then(|rest| rest.split(' ').next());
        let method = explicit_method.unwrap_or(if body.is_empty() { "GET" } else { "POST" });
        examples.push((method.to_owned(), url.to_owned(), body.to_owned()));
    }
    examples
}

fn validate_body(route: &Route, body: &str) -> Result<(), Problem> {
    let body = body.as_bytes();
    match route {
        Route::CreateTopic => parse_body::<CreateTopicBody>(body).map(drop),
        Route::ChangeTopic { .. } => parse_body::<ChangeTopicBody>(body).map(drop),
        Route::ChangeGroupSettings { .. } => parse_body::<ChangeGroupSettingsBody>(body).map(drop),
        Route::DeleteMessages { .. } => {
            parse_body::<DeleteMessagesBody>(body)?.validate().map(drop)
        }
        Route::Publish { parameters, .. } => {
            let body = if parameters.is_empty() {
                parse_body(body)?
            } else {
                PublishBody::from_raw_payload(parameters, body)
            };
            let plan = plan_publish(&body, &context())?;
            assert!(
                plan.messages
                    .iter()
                    .all(|message| message.rejection.is_none())
            );
            Ok(())
        }
        Route::CreateUpload { .. } => parse_body::<UploadBody>(body)?.validate().map(drop),
        Route::CreateDownload { .. } => parse_body::<DownloadBody>(body).map(drop),
        Route::PutObject { .. } => Ok(()),
        Route::Fetch { .. } => parse_body::<FetchBody>(body)?.validate().map(drop),
        Route::TraceMessages { .. } => parse_body::<TraceBody>(body)?.validate().map(drop),
        Route::SearchMessages { .. } => parse_body::<SearchBody>(body)?.validate().map(drop),
        Route::ReadMessages { topic } => parse_body::<ReadBody>(body)?.validate(topic).map(drop),
        Route::Ack { .. } => parse_body::<AckBody>(body)?.validate().map(drop),
        Route::Nack { .. } => parse_body::<NackBody>(body)?.validate().map(drop),
        Route::Extend { .. } => parse_body::<ExtendBody>(body)?.validate().map(drop),
        Route::SkipKey { .. } => parse_body::<SkipBody<'_>>(body)?.target(1).map(drop),
        Route::CommitOffsets { .. } => parse_body::<CommitBody>(body)?.validate().map(drop),
        Route::ResetOffsets { .. } => parse_body::<ResetBody>(body)?.validate().map(drop),
        Route::JoinGroup { .. } => {
            let client = JoiningClient {
                new_member_id: "m".into(),
                client_id: String::new(),
                client_host: String::new(),
            };
            parse_body::<JoinBody>(body)?.validate(client).map(drop)
        }
        Route::Heartbeat { .. } => parse_body::<HeartbeatBody>(body)?.fence().map(drop),
        Route::LeaveGroup { .. } => parse_body::<LeaveBody>(body)?.member().map(drop),
        Route::ListDeadLetters { query, .. } => DeadLetterQuery::validate(query).map(drop),
        Route::DeadLetter { .. } => parse_body::<DeadLetterBody>(body)?.validate().map(drop),
        Route::CreateRedrive { .. } => parse_body::<RedriveBody>(body)?.validate().map(drop),
        Route::CreateTenant => parse_body::<CreateTenantBody>(body)?.settings().map(drop),
        Route::ChangeTenant { .. } => parse_body::<ChangeTenantBody>(body)?.patch().map(drop),
        Route::ChangeQuotas { .. } => parse_body::<QuotasBody>(body)?.patch().map(drop),
        Route::CreateAcls { .. } => parse_body::<CreateAclsBody>(body).map(drop),
        Route::DeleteAcls { .. } => parse_body::<DeleteAclsBody>(body).map(drop),
        Route::CreateUser => parse_body::<CreateUserBody>(body).map(drop),
        Route::ChangeUser { .. } => parse_body::<ChangeUserBody>(body).map(drop),
        Route::CheckStore => parse_body::<CheckBody>(body).map(drop),
        Route::AbortRestore => parse_body::<AbortRestoreRequest>(body).map(drop),
        Route::RestoreTopic => parse_body::<RestoreBody>(body).map(drop),
        Route::ChangeConfig => parse_body::<ChangeConfigRequest>(body).map(drop),
        Route::ChangeDrive => parse_body::<DriveChange>(body).map(drop),
        Route::ChangeCluster => parse_body::<ClusterChange>(body).map(drop),
        Route::RunTransaction { .. } => parse_body::<TransactionBody<'_>>(body)?
            .validate()
            .map(drop),
        Route::InitProducer => parse_body::<ProducerBody>(body)?.producer().map(drop),
        _ => {
            assert!(
                body.is_empty(),
                "{} does not accept a body",
                route.spec().label
            );
            Ok(())
        }
    }
}

#[test]
fn every_route_has_a_valid_example() {
    let mut labels = std::collections::BTreeSet::new();
    for (method, url, body) in examples() {
        let (path, query) = match url.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (url.as_str(), None),
        };
        let route = route(&method, path, query).unwrap();
        assert!(body.len() <= body_bytes_max(&route));
        validate_body(&route, &body).unwrap_or_else(|problem| panic!("{body}: {problem:?}"));
        labels.insert(route.spec().label);
    }
    assert_eq!(
        labels.len(),
        ROUTES.len(),
        "an example is missing: {labels:?}"
    );
}

#[test]
fn documented_responses_are_valid_json() {
    for block in REFERENCE.split("```json\n").skip(1) {
        let block = block.split("```").next().unwrap();
        let parsed: Result<serde_json::Value, _> = serde_json::from_str(block);
        assert!(parsed.is_ok(), "{block}");
    }
}
