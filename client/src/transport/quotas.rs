//! Admin operations on quotas (KIP-546).

use std::collections::BTreeMap;

use corelog_wire::{
    AlterClientQuotasRequest, DescribeClientQuotasRequest, QuotaAlteration, QuotaEntity,
    QuotaFilter, QuotaOperation, QuotaValue, WireString,
};

use super::client::Client;
use super::error::ClientError;
use super::runtime::Runtime;

/// The entity type that names a tenant on corelog, and a user on Apache Kafka.
const ENTITY_TYPE: WireString = WireString::from_static("user");
const MATCH_EXACT: i8 = 0;

impl<R: Runtime> Client<R> {
    /// Returns the quotas of a tenant by key, such as `producer_byte_rate`. On Apache Kafka, `tenant`
    /// is a user name.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn quotas(&mut self, tenant: &str) -> Result<BTreeMap<String, f64>, ClientError> {
        let request = DescribeClientQuotasRequest {
            components: vec![QuotaFilter {
                entity_type: ENTITY_TYPE,
                match_type: MATCH_EXACT,
                match_name: Some(tenant.into()),
            }],
            strict: true,
        };
        let response = self.call(&request).await?;
        let outcome = Some((response.error_code, &response.error_message));
        ClientError::check_outcome(|| format!("reading the quotas of {tenant}"), outcome)?;
        let entries = response.entries.into_iter().flatten();
        let decode = |quota: QuotaValue| {
            (
                quota.key.to_string(),
                f64::from_bits(quota.value_bits.cast_unsigned()),
            )
        };
        Ok(entries.flat_map(|entry| entry.values).map(decode).collect())
    }

    /// Changes quotas of a tenant atomically; `None` removes a quota. On corelog, only operators may do
    /// this.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn alter_quotas(
        &mut self,
        tenant: &str,
        changes: &[(&str, Option<f64>)],
    ) -> Result<(), ClientError> {
        let operation = |&(key, value): &(&str, Option<f64>)| QuotaOperation {
            key: key.into(),
            value_bits: value.unwrap_or_default().to_bits().cast_signed(),
            remove: value.is_none(),
        };
        let request = AlterClientQuotasRequest {
            entries: vec![QuotaAlteration {
                entity: vec![QuotaEntity {
                    entity_type: ENTITY_TYPE,
                    entity_name: Some(tenant.into()),
                }],
                ops: changes.iter().map(operation).collect(),
            }],
            validate_only: false,
        };
        let response = self.call(&request).await?;
        let outcome = response.entries.first();
        ClientError::check_outcome(
            || format!("changing the quotas of {tenant}"),
            outcome.map(|result| (result.error_code, &result.error_message)),
        )
    }
}
