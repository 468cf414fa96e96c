//! Checks the examples in `docs/http.md` against the implementation.

use super::super::acls::{requested_acls, requested_filters};
use super::super::cluster::ClusterChange;
use super::super::config::ChangeConfigRequest;
use super::super::dead_letters::{DeadLetterQuery, validate_dead_letter};
use super::super::deletion::{validate_deletion, validate_deletion_preview};
use super::super::drives::DriveChange;
use super::super::fetch::{validate_fetch, validate_read};
use super::super::group::{validate_heartbeat, validate_join, validate_leave};
use super::super::group_settings::ChangeGroupSettingsRequest;
use super::super::limits::body_bytes_max;
use super::super::offsets::validate_commit;
use super::super::paused::{skip_matching_page, skip_target};
use super::super::payloads::{DownloadRequest, validate_upload};
use super::super::producers::validate_producer;
use super::super::publish::PublishBody;
use super::super::redrives::{validate_correction, validate_redrive};
use super::super::reset::validate_reset;
use super::super::search::validate_search;
use super::super::share::{validate_ack, validate_extend, validate_nack, validate_return};
use super::super::tenants::{
    validate_new_tenant, validate_quota_rule, validate_quotas, validate_tenant_change,
};
use super::super::topics::{ChangeTopicRequest, CreateTopicRequest};
use super::super::trace::validate_trace;
use super::super::transactions::validate_transaction;
use super::super::users::{ChangeUserRequest, CreateUserRequest};
use super::super::{Problem, ROUTES, Route, parse_body, plan_publish, route};
use super::context;
use crate::operations::groups::JoiningClient;
use crate::operations::store::{AbortRestoreRequest, StoreCheckRequest, StoreRestoreRequest};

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
        let options = &rest[..at];
        let url = &rest[at + 2..];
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
        Route::CreateTopic => parse_body::<CreateTopicRequest>(body).map(drop),
        Route::ChangeTopic { .. } => parse_body::<ChangeTopicRequest>(body).map(drop),
        Route::ChangeGroupSettings { .. } => {
            parse_body::<ChangeGroupSettingsRequest>(body).map(drop)
        }
        Route::DeleteMessages { .. } => validate_deletion(parse_body(body)?).map(drop),
        Route::PreviewDeletion { .. } => validate_deletion_preview(parse_body(body)?).map(drop),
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
        Route::CreateUpload { .. } => validate_upload(&parse_body(body)?).map(drop),
        Route::CreateDownload { .. } => parse_body::<DownloadRequest>(body).map(drop),
        Route::PutObject { .. } => Ok(()),
        Route::Fetch { .. } => validate_fetch(parse_body(body)?).map(drop),
        Route::TraceMessages { .. } => validate_trace(parse_body(body)?).map(drop),
        Route::SearchMessages { .. } => validate_search(parse_body(body)?).map(drop),
        Route::ReadMessages { topic } => validate_read(parse_body(body)?, topic).map(drop),
        Route::Ack { .. } => validate_ack(parse_body(body)?).map(drop),
        Route::Nack { .. } => validate_nack(parse_body(body)?).map(drop),
        Route::Extend { .. } => validate_extend(parse_body(body)?).map(drop),
        Route::SkipKey { .. } => skip_target(&parse_body(body)?, 1).map(drop),
        Route::ReturnMessages { .. } => validate_return(parse_body(body)?).map(drop),
        Route::SkipMatchingKeys { .. } => skip_matching_page(&parse_body(body)?).map(drop),
        Route::CorrectDeadLetter { .. } => validate_correction(parse_body(body)?).map(drop),
        Route::CommitOffsets { .. } => validate_commit(parse_body(body)?).map(drop),
        Route::ResetOffsets { .. } => validate_reset(parse_body(body)?).map(drop),
        Route::JoinGroup { .. } => {
            let client = JoiningClient {
                new_member_id: "m".into(),
                client_id: String::new(),
                client_host: String::new(),
            };
            validate_join(parse_body(body)?, client).map(drop)
        }
        Route::Heartbeat { .. } => validate_heartbeat(parse_body(body)?).map(drop),
        Route::LeaveGroup { .. } => validate_leave(parse_body(body)?).map(drop),
        Route::ListDeadLetters { query, .. } => DeadLetterQuery::validate(query).map(drop),
        Route::DeadLetter { .. } => validate_dead_letter(parse_body(body)?).map(drop),
        Route::CreateRedrive { .. } => validate_redrive(parse_body(body)?).map(drop),
        Route::CreateTenant => validate_new_tenant(&parse_body(body)?).map(drop),
        Route::ChangeTenant { .. } => validate_tenant_change(&parse_body(body)?).map(drop),
        Route::ChangeQuotas { .. } => validate_quotas(&parse_body(body)?).map(drop),
        Route::ChangeQuotaRule => validate_quota_rule(parse_body(body)?).map(drop),
        Route::CreateAcls { .. } => parse_body(body).map(requested_acls).map(drop),
        Route::DeleteAcls { .. } => parse_body(body).map(requested_filters).map(drop),
        Route::CreateUser => parse_body::<CreateUserRequest>(body).map(drop),
        Route::ChangeUser { .. } => parse_body::<ChangeUserRequest>(body).map(drop),
        Route::CheckStore => parse_body::<StoreCheckRequest>(body).map(drop),
        Route::AbortRestore => parse_body::<AbortRestoreRequest>(body).map(drop),
        Route::RestoreTopic => parse_body::<StoreRestoreRequest>(body).map(drop),
        Route::ChangeConfig => parse_body::<ChangeConfigRequest>(body).map(drop),
        Route::ChangeDrive => parse_body::<DriveChange>(body).map(drop),
        Route::ChangeCluster => parse_body::<ClusterChange>(body).map(drop),
        Route::RunTransaction { .. } => validate_transaction(parse_body(body)?).map(drop),
        Route::InitProducer => validate_producer(&parse_body(body)?).map(drop),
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
