//! ACL operations.

use corelog_api::acls as api;
use corelog_engine::tenant::{Acl, AclFilter, PatternFilter, PatternType, Permission};

use super::HttpResponse;
use super::enums::{ToApi, ToEngine};

/// The ACLs, with defaults for absent fields.
pub fn requested_acls(body: api::CreateAclsRequest) -> Vec<Acl> {
    let convert = |acl: api::NewAcl| Acl {
        user: acl.user,
        resource_type: acl.resource_type.to_engine(),
        pattern_type: acl
            .pattern_type
            .map_or(PatternType::Literal, ToEngine::to_engine),
        resource: acl.resource,
        host: acl.host.unwrap_or_else(|| "*".into()),
        operation: acl.operation.to_engine(),
        permission: acl
            .permission
            .map_or(Permission::Allow, ToEngine::to_engine),
    };
    body.acls.into_iter().map(convert).collect()
}

/// The filters.
pub fn requested_filters(body: api::DeleteAclsRequest) -> Vec<AclFilter> {
    let convert = |filter: api::AclFilter| AclFilter {
        user: filter.user,
        resource_type: filter.resource_type.map(ToEngine::to_engine),
        pattern: match filter.pattern_type {
            None | Some(api::PatternFilterName::Any) => PatternFilter::Any,
            Some(api::PatternFilterName::Match) => PatternFilter::Match,
            Some(api::PatternFilterName::Literal) => PatternFilter::Exact(PatternType::Literal),
            Some(api::PatternFilterName::Prefixed) => PatternFilter::Exact(PatternType::Prefixed),
        },
        resource: filter.resource,
        host: filter.host,
        operation: filter.operation.map(ToEngine::to_engine),
        permission: filter.permission.map(ToEngine::to_engine),
    };
    body.filters.into_iter().map(convert).collect()
}

/// Describes an ACL.
pub fn acl_view(acl: Acl) -> api::Acl {
    api::Acl {
        user: acl.user,
        resource_type: acl.resource_type.to_api(),
        pattern_type: acl.pattern_type.to_api(),
        resource: acl.resource,
        host: acl.host,
        operation: acl.operation.to_api(),
        permission: acl.permission.to_api(),
    }
}

/// Returns 200 with the listed or deleted ACLs.
pub fn acls_response(acls: impl IntoIterator<Item = Acl>) -> HttpResponse {
    let acls = acls.into_iter().map(acl_view).collect();
    HttpResponse::json(200, &api::AclList { acls })
}
