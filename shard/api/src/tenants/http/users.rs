//! `/v1/users` and `/v1/whoami`.

use corelog_engine::tenant::{
    Action, GroupAccess, Role, Rotation, TenantAccess, TopicAccess, UserPatch,
};
use corelog_net::http::users::{
    ChangeUserRequest, CreateUserRequest, PermissionQuery, Permissions, list_users_response,
    user_response, whoami_response,
};
use corelog_net::http::{Field, HttpResponse, Page, Problem, ToEngine};

use crate::http::context::{RequestContext, entry_work, offload_if_large};

pub(crate) async fn whoami(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    Ok(whoami_response(service.principal(), service.role()?))
}

/// The result does not depend on which resources exist.
pub(crate) async fn list_permissions(
    context: &RequestContext,
    query: &PermissionQuery,
) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    // A revoked user gets an error instead of empty lists.
    service.role()?;
    let permitted = |actions: &[Action<'_>]| -> Vec<String> {
        let allowed = actions.iter().filter(|action| service.permits(**action));
        allowed
            .map(|action| action.describe().operation.to_owned())
            .collect()
    };
    let on_cluster = [
        Action::DescribeCluster,
        Action::AlterCluster,
        Action::AlterTenants,
    ];
    let tenant = &service.principal().tenant;
    let mut permissions = Permissions {
        cluster: permitted(&on_cluster),
        tenant: permitted(&TenantAccess::ALL.map(|access| Action::Tenant(access, tenant))),
        topic: Vec::new(),
        group: Vec::new(),
    };
    if service.may_create_topics() {
        permissions.tenant.push("create_topics".into());
    }
    if let Some(topic) = &query.topic {
        // The name TENANT/TOPIC neither creates a topic nor reaches its records.
        let applies = |access: &TopicAccess| {
            !topic.contains('/')
                || !matches!(
                    access,
                    TopicAccess::Read | TopicAccess::Write | TopicAccess::Create
                )
        };
        let accesses = TopicAccess::ALL.into_iter().filter(applies);
        permissions.topic = permitted(&Vec::from_iter(
            accesses.map(|access| Action::Topic(access, topic)),
        ));
    }
    if let Some(group) = &query.group {
        permissions.group = permitted(&GroupAccess::ALL.map(|access| Action::Group(access, group)));
    }
    Ok(HttpResponse::json(200, &permissions))
}

pub(crate) async fn list_users(
    context: &RequestContext,
    page: &Page,
) -> Result<HttpResponse, Problem> {
    let after = page.after.as_deref().unwrap_or_default();
    let users = context.service.users().list_after(after, page.size + 1)?;
    let work = entry_work(users.len());
    let page = page.clone();
    let encode = move || list_users_response(users, &page);
    Ok(offload_if_large(&context.service, work, encode).await)
}

pub(crate) async fn create_user(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let requested: CreateUserRequest = body.parse()?;
    let service = &context.service;
    let name = &requested.name;
    let credentials = match &requested.password {
        Field::Text(password) => {
            service
                .users()
                .hash_password(name, &password.0, None)
                .await?
        }
        Field::Absent | Field::Null => Vec::new(),
    };
    let role = requested.role.map_or(Role::User, ToEngine::to_engine);
    service
        .users()
        .create(name, requested.tenant.as_deref(), role, credentials)
        .await?;
    Ok(user_response(201, service.users().describe(name)?))
}

pub(crate) async fn describe_user(
    context: &RequestContext,
    user: &str,
) -> Result<HttpResponse, Problem> {
    Ok(user_response(200, context.service.users().describe(user)?))
}

pub(crate) async fn change_user(
    context: &mut RequestContext,
    user: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let requested: ChangeUserRequest = body.parse()?;
    let service = &context.service;
    let mut patch = UserPatch {
        role: requested.role.map(ToEngine::to_engine),
        rotation: requested.old_password.map(ToEngine::to_engine),
        ..UserPatch::default()
    };
    if let Field::Text(password) = &requested.password {
        let users = service.users();
        patch.set_credentials = users
            .hash_password(user, &password.0, patch.rotation)
            .await?;
    } else if patch.rotation == Some(Rotation::KeepOld) {
        return Err(Problem::invalid(
            "old_password can be keep only together with a new password",
        ));
    }
    match requested.password {
        Field::Null => service.users().delete_password(user, patch.role).await?,
        _ => service.users().alter(user, patch).await?,
    }
    Ok(HttpResponse::no_content())
}

pub(crate) async fn delete_user(
    context: &RequestContext,
    user: &str,
) -> Result<HttpResponse, Problem> {
    context.service.users().delete(user).await?;
    Ok(HttpResponse::no_content())
}
