//! The ACLs, SCRAM credentials and quotas of tenants.
//!
//! As in Kafka, a request is authorized as a whole before its entries are validated. The service
//! authorizes each operation again.

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, TenantAccess, TenantPatch};
use corelog_net::kafka::client_quotas::Target;
use corelog_net::kafka::{
    acls, client_quotas, error_code_and_message, reject_duplicates, scram_credentials,
};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    AclCreationResult, AlterClientQuotasRequest, AlterClientQuotasResponse,
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest,
    DeleteAclsResponse, DescribeAclsRequest, DescribeAclsResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse, QuotaAlterationResult,
};

use crate::kafka::call::Call;

/// The most entries in a request that changes state. It bounds the validation work of one request.
const ENTRIES_MAX: usize = 1_000;

fn own_tenant(call: &Call, access: TenantAccess) -> Action<'_> {
    Action::Tenant(access, &call.service.principal().tenant)
}

/// Authorizes a request and checks its size.
fn admit(call: &Call, action: Action<'_>, entries: usize) -> Result<(), DetailedRejection> {
    call.service.catalog_for(action, |_| ())?;
    if entries > ENTRIES_MAX {
        let detail = format!("{entries} entries exceed the limit of {ENTRIES_MAX} per request");
        return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
    }
    Ok(())
}

/// DescribeAcls: the matching ACLs of the client's tenant.
pub(crate) async fn describe_acls(
    call: &Call,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    call.reserve_read().await;
    let admitted = admit(call, own_tenant(call, TenantAccess::DescribeAcls), 1);
    let outcome = admitted.and_then(|()| match acls::describe_filter(request)? {
        Some(filter) => call.service.tenants().acls(None, &filter),
        None => Ok(Vec::new()),
    });
    acls::describe_response(&outcome)
}

/// CreateAcls: creates the valid ACLs in one metadata change.
pub(crate) async fn create_acls(call: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let entries = request.creations.iter();
    let admitted = admit(
        call,
        own_tenant(call, TenantAccess::AlterAcls),
        entries.len(),
    );
    let parsed: Vec<_> = entries
        .map(|entry| admitted.clone().and_then(|()| acls::creation(entry)))
        .collect();
    let valid: Vec<_> = parsed.iter().flatten().cloned().collect();
    let created = if valid.is_empty() {
        Ok(())
    } else {
        call.service.tenants().create_acls(None, valid).await
    };
    let results = parsed.into_iter().map(|acl| {
        let (error_code, error_message) =
            error_code_and_message(&acl.and_then(|_| created.clone()));
        AclCreationResult {
            error_code,
            error_message,
        }
    });
    CreateAclsResponse {
        results: results.collect(),
        ..Default::default()
    }
}

/// DeleteAcls: deletes the matches of all valid filters.
pub(crate) async fn delete_acls(call: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let entries = request.filters.iter();
    let admitted = admit(
        call,
        own_tenant(call, TenantAccess::AlterAcls),
        entries.len(),
    );
    let parsed: Vec<_> = entries
        .map(|entry| admitted.clone().and_then(|()| acls::filter(entry)))
        .collect();
    let valid: Vec<_> = parsed.iter().flatten().flatten().cloned().collect();
    let deleted = if valid.is_empty() {
        Ok(Vec::new())
    } else {
        call.service.tenants().delete_acls(None, valid).await
    };
    let mut deleted = deleted.map(Vec::into_iter);
    let results = parsed.into_iter().map(|filter| {
        acls::deletion_result(&filter.and_then(|filter| match (filter, &mut deleted) {
            (None, _) => Ok(Vec::new()),
            (Some(_), Ok(matches)) => Ok(matches.next().unwrap_or_default()),
            (Some(_), Err(error)) => Err(error.clone()),
        }))
    });
    DeleteAclsResponse {
        filter_results: results.collect(),
        ..Default::default()
    }
}

/// DescribeUserScramCredentials: the users of the client's tenant, or all users for an operator.
pub(crate) async fn describe_credentials(
    call: &Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    call.reserve_read().await;
    scram_credentials::describe_response(&request, &call.service.users().list())
}

/// AlterUserScramCredentials. An unknown user is created in the client's tenant.
pub(crate) async fn alter_credentials(
    call: &Call,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut users = Vec::from_iter(scram_credentials::alterations(&request));
    // A change to the caller's own credentials ends the session, and with it the right to make the others.
    users.sort_by_key(|(user, _)| user.as_str() == call.service.principal().name);
    let admitted = admit(
        call,
        own_tenant(call, TenantAccess::AlterUsers),
        users.len(),
    );
    let mut response = AlterUserScramCredentialsResponse::default();
    for (user, alteration) in users {
        consume_budget().await;
        let outcome = match admitted.clone().and_then(|()| alteration.patch(user)) {
            Ok(patch) => call.service.users().upsert(user, patch).await,
            Err(error) => Err(error),
        };
        let (error_code, error_message) = error_code_and_message(&outcome);
        response.results.push(AlterUserScramCredentialsResult {
            user: user.clone(),
            error_code,
            error_message,
        });
    }
    response
}

/// DescribeClientQuotas: the quotas of the client's tenant, or of all tenants for an operator, and the quota rules.
pub(crate) async fn describe_quotas(
    call: &Call,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let tenants = call.service.tenants();
    let entries = tenants.list(|tenant| client_quotas::tenant_entry(&request, tenant));
    let entries = entries.and_then(|mut entries| {
        client_quotas::check_filter(&request)?;
        let rules =
            tenants.quota_rules(|scope, quotas| client_quotas::rule_entry(&request, scope, quotas));
        entries.extend(rules?);
        Ok(entries)
    });
    let (error_code, error_message) = error_code_and_message(&entries);
    DescribeClientQuotasResponse {
        error_code,
        error_message,
        entries: entries
            .ok()
            .map(|entries| entries.into_iter().flatten().collect()),
        ..Default::default()
    }
}

/// AlterClientQuotas: one metadata change per entry.
pub(crate) async fn alter_quotas(
    call: &Call,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let admitted = admit(call, Action::AlterTenants, request.entries.len());
    let entries = reject_duplicates(&request.entries, |entry| {
        Vec::from_iter(
            entry
                .entity
                .iter()
                .map(|component| (&component.entity_type, &component.entity_name)),
        )
    });
    let tenants = call.service.tenants();
    let validate_only = request.validate_only;
    let mut response = AlterClientQuotasResponse::default();
    for (entry, unique) in entries {
        consume_budget().await;
        let checked = admitted.clone().and(unique);
        let mut outcome = match checked.and_then(|()| client_quotas::alteration(entry)) {
            Ok((Target::Tenant(tenant), quotas)) => {
                let patch = TenantPatch {
                    quotas,
                    ..TenantPatch::default()
                };
                tenants.alter(tenant, patch, validate_only).await
            }
            Ok((Target::Rule(scope), quotas)) => {
                tenants.alter_quota_rule(scope, quotas, validate_only).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = &mut outcome
            && error.rejection == Rejection::UnknownTenant
        {
            error.detail = format!("{}: {}", error.detail, client_quotas::ENTITY_HINT);
        }
        let (error_code, error_message) = error_code_and_message(&outcome);
        response.entries.push(QuotaAlterationResult {
            error_code,
            error_message,
            entity: entry.entity.clone(),
        });
    }
    response
}
