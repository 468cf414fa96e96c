//! `/v1/tenants`: tenants, their quotas and their ACLs.

pub mod users;

use corelog_api::tenants::{CreateTenantRequest, QuotaRules};
use corelog_engine::tenant::{Acl, AclFilter};
use corelog_net::http::acls::{acls_response, requested_acls, requested_filters};
use corelog_net::http::tenants::{
    describe_tenant_response, list_tenants_response, quota_rule_view, tenant_view,
    validate_new_tenant, validate_quota_rule, validate_quotas, validate_tenant_change,
};
use corelog_net::http::{HttpResponse, Page, Problem};

use crate::http::context::{RequestContext, UNPAGED_BYTES_MAX, entry_work, offload_if_large};

pub(crate) async fn list_tenants(
    context: &RequestContext,
    page: &Page,
) -> Result<HttpResponse, Problem> {
    let tenants = context.service.tenants().list(tenant_view)?;
    let work = entry_work(tenants.len());
    let page = page.clone();
    let encode = move || list_tenants_response(tenants, &page);
    Ok(offload_if_large(&context.service, work, encode).await)
}

pub(crate) async fn create_tenant(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let requested: CreateTenantRequest = body.parse()?;
    let tenant = &requested.name;
    let settings = validate_new_tenant(&requested)?;
    context.service.tenants().create(tenant, settings).await?;
    let view = context.service.tenants().read(Some(tenant), tenant_view)?;
    Ok(HttpResponse::json(201, &view))
}

pub(crate) async fn describe_tenant(
    context: &RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    let (id, view) = service
        .tenants()
        .read(Some(tenant), |tenant| (tenant.id, tenant_view(tenant)))?;
    Ok(describe_tenant_response(view, &service.tenants().usage(id)))
}

pub(crate) async fn change_tenant(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let patch = validate_tenant_change(&body.parse()?)?;
    context
        .service
        .tenants()
        .alter(tenant, patch, false)
        .await?;
    let view = context.service.tenants().read(Some(tenant), tenant_view)?;
    Ok(HttpResponse::json(200, &view))
}

pub(crate) async fn delete_tenant(
    context: &RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    context.service.tenants().delete(tenant).await?;
    Ok(HttpResponse::no_content())
}

pub(crate) async fn describe_quotas(
    context: &RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let view = context.service.tenants().read(Some(tenant), tenant_view)?;
    Ok(HttpResponse::json(200, &view.quotas))
}

pub(crate) async fn change_quotas(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let patch = validate_quotas(&body.parse()?)?;
    context
        .service
        .tenants()
        .alter(tenant, patch, false)
        .await?;
    describe_quotas(context, tenant).await
}

pub(crate) async fn describe_quota_rules(
    context: &RequestContext,
) -> Result<HttpResponse, Problem> {
    let rules = context.service.tenants().quota_rules(quota_rule_view)?;
    Ok(HttpResponse::json(200, &QuotaRules { rules }))
}

pub(crate) async fn change_quota_rule(
    context: &mut RequestContext,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let (scope, quotas) = validate_quota_rule(body.parse()?)?;
    let tenants = context.service.tenants();
    tenants.alter_quota_rule(scope, quotas, false).await?;
    describe_quota_rules(context).await
}

pub(crate) async fn list_acls(
    context: &RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let acls = context
        .service
        .tenants()
        .acls(Some(tenant), &AclFilter::default())?;
    Ok(encode_acls(context, acls).await)
}

pub(crate) async fn create_acls(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let acls = requested_acls(body.parse()?);
    context
        .service
        .tenants()
        .create_acls(Some(tenant), acls)
        .await?;
    Ok(HttpResponse::no_content())
}

pub(crate) async fn delete_acls(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let filters = requested_filters(body.parse()?);
    context.reserve_listing(UNPAGED_BYTES_MAX).await?;
    let deleted = context
        .service
        .tenants()
        .delete_acls(Some(tenant), filters)
        .await?;
    Ok(encode_acls(context, deleted.into_iter().flatten().collect()).await)
}

async fn encode_acls(context: &RequestContext, acls: Vec<Acl>) -> HttpResponse {
    offload_if_large(&context.service, entry_work(acls.len()), || {
        acls_response(acls)
    })
    .await
}
