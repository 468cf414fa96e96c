//! `/v1/store`: checks of the object store, and restores from it.

use corelog_net::http::store::{self as json, StoreCheckRequest, StoreRestoreRequest};
use corelog_net::http::{HttpResponse, Page, Problem};

use super::service::{
    CheckOptions, Finding, FindingKind, Progress, RestoreOptions, StoredContents, StoredTopic,
};
use crate::http::context::RequestContext;

pub(crate) async fn list_stored_topics(
    context: &RequestContext,
    page: &Page,
) -> Result<HttpResponse, Problem> {
    let after = page.after.as_deref().unwrap_or_default();
    let listed = context
        .service
        .object_store()
        .list_topics(after, page.size)
        .await?;
    let list = json::StoredTopicList {
        topics: listed.topics.into_iter().map(topic_view).collect(),
        next_page_token: listed.next_token,
    };
    Ok(HttpResponse::json(200, &list))
}

pub(crate) async fn check_store(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body: StoreCheckRequest = context.read_json().await?.parse()?;
    let options = CheckOptions {
        topic: body.topic,
        is_deep: body.deep,
    };
    let progress = context
        .service
        .object_store()
        .check(&options, body.page_token.as_deref())
        .await?;
    Ok(progress_response(progress))
}

pub(crate) async fn restore_topic(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body: StoreRestoreRequest = context.read_json().await?.parse()?;
    let options = RestoreOptions {
        cluster_id: body.cluster_id,
        topic_id: body.topic_id,
        tenant: body.tenant,
        name: body.name,
        replication_factor: body.replication_factor,
        settings: body.settings,
        accept_loss: body.accept_loss,
    };
    let progress = context
        .service
        .object_store()
        .restore(&options, body.page_token.as_deref())
        .await?;
    Ok(progress_response(progress))
}

pub(crate) async fn abort_restore(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body: json::AbortRestoreRequest = context.read_json().await?.parse()?;
    context
        .service
        .object_store()
        .abort_restore(&body.topic_id)
        .await?;
    Ok(HttpResponse::no_content())
}

fn topic_view(topic: StoredTopic) -> json::StoredTopic {
    let (contents, error) = match topic.contents {
        Ok(contents) => (contents, None),
        Err(error) => (StoredContents::default(), Some(error)),
    };
    json::StoredTopic {
        cluster_id: topic.cluster_id,
        is_own_cluster: topic.is_own_cluster,
        is_unfinished_restore: topic.is_unfinished_restore,
        topic_id: topic.topic_id,
        tenant: contents.tenant,
        name: contents.name,
        partitions: contents.partitions,
        empty_partitions: contents.empty_partitions,
        corrupt_partitions: contents.corrupt_partitions,
        bytes: contents.bytes,
        updated_at_ms: contents.updated_at_ms,
        error,
    }
}

fn progress_response(progress: Progress) -> HttpResponse {
    let restored = progress.restored.map(|topic| json::RestoredTopic {
        settings: topic.settings,
        trimmed_partitions: topic.trimmed_partitions,
        first_expiry_ms: topic.first_expiry_ms,
    });
    let view = json::StoreProgress {
        objects: progress.objects,
        bytes: progress.bytes,
        total_bytes: progress.total_bytes,
        findings: progress.findings.into_iter().map(finding_view).collect(),
        topic_id: progress.topic_id,
        restored,
        next_page_token: progress.next_token,
    };
    HttpResponse::json(200, &view)
}

fn finding_view(finding: Finding) -> json::StoreFinding {
    let kind = match finding.kind {
        FindingKind::Missing => json::FindingKind::Missing,
        FindingKind::Corrupt => json::FindingKind::Corrupt,
        FindingKind::Orphan => json::FindingKind::Orphan,
    };
    json::StoreFinding {
        kind: kind.into(),
        path: finding.path,
        topic: finding.topic,
        detail: finding.detail,
    }
}
