//! ACLs, quotas and credentials: DescribeAcls, CreateAcls, DeleteAcls, DescribeClientQuotas,
//! AlterClientQuotas, DescribeUserScramCredentials, AlterUserScramCredentials.

use bytes::Bytes;

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

/// The pattern type that matches a resource name exactly.
const LITERAL: i8 = 3;

structures! {
    /// Requests the ACLs that match a filter.
    DescribeAclsRequest {
        resource_type_filter: i8 [0..];
        /// `None` matches every name.
        resource_name_filter: Option<WireString> [0..] null [0..];
        /// 1 = ANY, 2 = MATCH, 3 = LITERAL, 4 = PREFIXED.
        pattern_type_filter: i8 [1..] default [LITERAL] or reject;
        principal_filter: Option<WireString> [0..] null [0..];
        host_filter: Option<WireString> [0..] null [0..];
        operation: i8 [0..];
        permission_type: i8 [0..];
    }

    /// The matching ACLs, grouped by resource.
    DescribeAclsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        resources: Vec<DescribeAclsResource> [0..];
    }

    /// A resource and its ACLs.
    DescribeAclsResource {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        pattern_type: i8 [1..] default [LITERAL] or reject;
        acls: Vec<AclDescription> [0..];
    }

    /// One ACL.
    AclDescription {
        principal: WireString [0..];
        host: WireString [0..];
        operation: i8 [0..];
        permission_type: i8 [0..];
    }

    /// Creates ACLs.
    CreateAclsRequest {
        creations: Vec<AclCreation> [0..];
    }

    /// An ACL to create.
    AclCreation {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        resource_pattern_type: i8 [1..] default [LITERAL] or reject;
        principal: WireString [0..];
        host: WireString [0..];
        operation: i8 [0..];
        permission_type: i8 [0..];
    }

    /// The result for each ACL, in request order.
    CreateAclsResponse {
        throttle_time_ms: i32 [0..];
        results: Vec<AclCreationResult> [0..];
    }

    /// The result for one ACL.
    AclCreationResult {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }

    /// Deletes the ACLs that match the filters.
    DeleteAclsRequest {
        filters: Vec<DeleteAclsFilter> [0..];
    }

    /// An ACL filter with the same fields as [`DescribeAclsRequest`].
    DeleteAclsFilter {
        resource_type_filter: i8 [0..];
        resource_name_filter: Option<WireString> [0..] null [0..];
        pattern_type_filter: i8 [1..] default [LITERAL] or reject;
        principal_filter: Option<WireString> [0..] null [0..];
        host_filter: Option<WireString> [0..] null [0..];
        operation: i8 [0..];
        permission_type: i8 [0..];
    }

    /// The result for each filter, in request order.
    DeleteAclsResponse {
        throttle_time_ms: i32 [0..];
        filter_results: Vec<DeleteAclsFilterResult> [0..];
    }

    /// The ACLs deleted by one filter.
    DeleteAclsFilterResult {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        matching_acls: Vec<DeleteAclsMatchingAcl> [0..];
    }

    /// An ACL that matched a filter.
    DeleteAclsMatchingAcl {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        pattern_type: i8 [1..] default [LITERAL] or reject;
        principal: WireString [0..];
        host: WireString [0..];
        operation: i8 [0..];
        permission_type: i8 [0..];
    }

    /// Requests client quotas (KIP-546).
    DescribeClientQuotasRequest {
        components: Vec<QuotaFilter> [0..];
        /// Whether to exclude entities that have entity types not listed in the filter.
        strict: bool [0..];
    }

    /// A filter on one entity type.
    QuotaFilter {
        /// `user`, `client-id` or `ip`.
        entity_type: WireString [0..];
        /// 0 for the name in `match_name`, 1 for the default, 2 for every name.
        match_type: i8 [0..];
        match_name: Option<WireString> [0..] null [0..];
    }

    /// The matching quotas.
    DescribeClientQuotasResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        entries: Option<Vec<QuotaEntry>> [0..] null [0..];
    }

    /// The quotas of one client, or of several that share them.
    QuotaEntry {
        entity: Vec<QuotaEntity> [0..];
        values: Vec<QuotaValue> [0..];
    }

    /// One component of a quota entity, such as a user or client id.
    QuotaEntity {
        entity_type: WireString [0..];
        /// `None` for the default.
        entity_name: Option<WireString> [0..] null [0..];
    }

    /// A quota.
    QuotaValue {
        key: WireString [0..];
        /// The bits of an `f64`. Stored as an integer so that every value, including NaN, equals
        /// itself.
        value_bits: i64 [0..];
    }

    /// Changes client quotas (KIP-546).
    AlterClientQuotasRequest {
        entries: Vec<QuotaAlteration> [0..];
        validate_only: bool [0..];
    }

    /// The changes to the quotas of one entity.
    QuotaAlteration {
        entity: Vec<QuotaEntity> [0..];
        ops: Vec<QuotaOperation> [0..];
    }

    /// Sets or removes one quota.
    QuotaOperation {
        key: WireString [0..];
        /// The bits of an `f64`, as in [`QuotaValue`]. Ignored if `remove` is set.
        value_bits: i64 [0..];
        remove: bool [0..];
    }

    /// The result for each entity.
    AlterClientQuotasResponse {
        throttle_time_ms: i32 [0..];
        entries: Vec<QuotaAlterationResult> [0..];
    }

    /// The result for one entity.
    QuotaAlterationResult {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        entity: Vec<QuotaEntity> [0..];
    }

    /// Requests the SCRAM parameters of users (KIP-554).
    DescribeUserScramCredentialsRequest {
        /// `None` or an empty list selects all users that have credentials.
        users: Option<Vec<ScramUserName>> [0..] null [0..];
    }

    /// A user to describe.
    ScramUserName {
        name: WireString [0..];
    }

    /// The result for each user.
    DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        results: Vec<DescribeUserScramCredentialsResult> [0..];
    }

    /// The credentials of one user.
    DescribeUserScramCredentialsResult {
        user: WireString [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        credential_infos: Vec<ScramCredentialInfo> [0..];
    }

    /// The public parameters of a credential.
    ScramCredentialInfo {
        /// 1 = SCRAM-SHA-256, 2 = SCRAM-SHA-512.
        mechanism: i8 [0..];
        iterations: i32 [0..];
    }

    /// Sets and deletes SCRAM credentials (KIP-554).
    AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion> [0..];
        upsertions: Vec<ScramCredentialUpsertion> [0..];
    }

    /// A credential to delete.
    ScramCredentialDeletion {
        name: WireString [0..];
        mechanism: i8 [0..];
    }

    /// A credential to create or replace.
    ScramCredentialUpsertion {
        name: WireString [0..];
        mechanism: i8 [0..];
        iterations: i32 [0..];
        salt: Bytes [0..];
        /// `Hi(password, salt, iterations)` of RFC 5802. It suffices to authenticate, so it must not
        /// be logged.
        salted_password: Bytes [0..];
    }

    /// The result for each user.
    AlterUserScramCredentialsResponse {
        throttle_time_ms: i32 [0..];
        results: Vec<AlterUserScramCredentialsResult> [0..];
    }

    /// The result for one user.
    AlterUserScramCredentialsResult {
        user: WireString [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }
}
