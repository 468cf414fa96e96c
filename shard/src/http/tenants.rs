//! `/v1/tenants`: tenants, their quotas and their ACLs.

use corelog_engine::tenant::AclFilter;
use corelog_net::http::acls::{CreateAclsBody, DeleteAclsBody, acls_response};
use corelog_net::http::tenants::{
    ChangeTenantBody, CreateTenantBody, QuotasBody, TenantView, describe_tenant_response,
    list_tenants_response,
};
use corelog_net::http::{HttpResponse, Page, Problem, parse_body};

use super::context::RequestContext;

/// `GET /v1/tenants`.
pub(super) fn list(context: &RequestContext, page: &Page) -> Result<HttpResponse, Problem> {
    let tenants = context.service.tenants(TenantView::new)?;
    Ok(list_tenants_response(tenants, page))
}

/// `POST /v1/tenants`.
pub(super) async fn create(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_body(1).await?;
    let requested: CreateTenantBody = parse_body(&body)?;
    let (tenant, settings) = (requested.name.as_str(), requested.settings()?);
    context.service.create_tenant(tenant, settings).await?;
    let view = context.service.tenant(Some(tenant), TenantView::new)?;
    Ok(HttpResponse::json(201, &view))
}

/// `GET /v1/tenants/{tenant}`.
pub(super) fn describe(context: &RequestContext, tenant: &str) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    let (id, view) = service.tenant(Some(tenant), |it| (it.id, TenantView::new(it)))?;
    Ok(describe_tenant_response(view, &service.tenant_usage(id)))
}

/// `PATCH /v1/tenants/{tenant}`.
pub(super) async fn change(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_body(1).await?;
    let patch = parse_body::<ChangeTenantBody>(&body)?.patch()?;
    context.service.alter_tenant(tenant, patch, false).await?;
    let view = context.service.tenant(Some(tenant), TenantView::new)?;
    Ok(HttpResponse::json(200, &view))
}

/// `DELETE /v1/tenants/{tenant}`.
pub(super) async fn delete(
    context: &RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    context.service.delete_tenant(tenant).await?;
    Ok(HttpResponse::no_content())
}

/// `GET /v1/tenants/{tenant}/quotas`.
pub(super) fn describe_quotas(
    context: &RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let view = context.service.tenant(Some(tenant), TenantView::new)?;
    Ok(HttpResponse::json(200, &view.quotas))
}

/// `PATCH /v1/tenants/{tenant}/quotas`.
pub(super) async fn change_quotas(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_body(1).await?;
    let patch = parse_body::<QuotasBody>(&body)?.patch()?;
    context.service.alter_tenant(tenant, patch, false).await?;
    describe_quotas(context, tenant)
}

/// `GET /v1/tenants/{tenant}/acls`.
pub(super) fn list_acls(context: &RequestContext, tenant: &str) -> Result<HttpResponse, Problem> {
    let acls = context.service.acls(Some(tenant), &AclFilter::default())?;
    Ok(acls_response(acls))
}

/// `POST /v1/tenants/{tenant}/acls`.
pub(super) async fn create_acls(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_body(1).await?;
    let acls = parse_body::<CreateAclsBody>(&body)?.into_acls();
    context.service.create_acls(Some(tenant), acls).await?;
    Ok(HttpResponse::no_content())
}

/// `POST /v1/tenants/{tenant}/acls:delete`.
pub(super) async fn delete_acls(
    context: &mut RequestContext,
    tenant: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_body(1).await?;
    let filters = parse_body::<DeleteAclsBody>(&body)?.into_filters();
    let deleted = context.service.delete_acls(Some(tenant), filters).await?;
    Ok(acls_response(deleted.into_iter().flatten()))
}
