//! DescribeAcls, CreateAcls, DeleteAcls and DescribeClientQuotas. ACLs and quotas are not
//! implemented, and [`corelog_engine::admission::authorize`] allows every operation.

use corelog_wire::{
    AclCreationResult, CreateAclsRequest, CreateAclsResponse, DeleteAclsFilterResult,
    DeleteAclsRequest, DeleteAclsResponse, DescribeAclsResponse, DescribeClientQuotasResponse,
    ErrorCode, WireString,
};

const ACLS_DISABLED: &str = "ACLs are not supported by this broker; all operations are allowed";

/// Builds the DescribeAcls response that a Kafka broker without an authorizer returns.
pub fn describe_acls_response() -> DescribeAclsResponse {
    DescribeAclsResponse {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(WireString::from_static(ACLS_DISABLED)),
        ..DescribeAclsResponse::default()
    }
}

/// Builds a CreateAcls response that rejects every ACL, so that the client does not assume it is
/// enforced.
pub fn create_acls_response(request: &CreateAclsRequest) -> CreateAclsResponse {
    let rejected = |_| AclCreationResult {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(WireString::from_static(ACLS_DISABLED)),
    };
    CreateAclsResponse {
        results: request.creations.iter().map(rejected).collect(),
        ..CreateAclsResponse::default()
    }
}

/// Builds a DeleteAcls response that rejects every filter.
pub fn delete_acls_response(request: &DeleteAclsRequest) -> DeleteAclsResponse {
    let rejected = |_| DeleteAclsFilterResult {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(WireString::from_static(ACLS_DISABLED)),
        matching_acls: Vec::new(),
    };
    DeleteAclsResponse {
        filter_results: request.filters.iter().map(rejected).collect(),
        ..DeleteAclsResponse::default()
    }
}

/// Builds an empty DescribeClientQuotas response.
pub fn describe_quotas_response() -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse {
        entries: Some(Vec::new()),
        ..DescribeClientQuotasResponse::default()
    }
}
