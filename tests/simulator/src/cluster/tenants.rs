//! Runs with two tenants. All workloads move to a new tenant, and share the brokers with a topic of the tenant `default`.

use corelog_engine::controller::change_registry;
use corelog_engine::ids::TenantId;
use corelog_engine::metadata::{OBJECTS_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use corelog_engine::tenant::{
    DEFAULT_TENANT, Principal, RegistryChange, Role, ScramCredential, ScramMechanism, TenantPatch,
};

use super::plan::{Plan, topic};
use super::world::World;
use crate::features::Feature;

/// The topic of the other tenant.
pub(super) const NEIGHBOR_TOPIC: &str = "neighbor";

const TENANT: &str = "shop";
const USER: &str = "application";

/// Whether the topic is shared by all tenants, and written only by brokers.
pub(super) fn is_system_topic(name: &str) -> bool {
    [OFFSETS_TOPIC, OBJECTS_TOPIC, TRANSACTIONS_TOPIC].contains(&name)
}

impl Plan {
    pub(super) fn add_tenant(&mut self) {
        let replicas = self.topics[0].replicas;
        self.topics.push(topic(NEIGHBOR_TOPIC, 1, replicas));
        // The coordinator of a transactional id depends on its tenant.
        if let Some(coordinators) = &mut self.transactions.coordinators {
            coordinators.partitions += 1;
        }
    }

    /// The id of the tenant that runs the workloads.
    pub(super) fn tenant_id(&self) -> TenantId {
        TenantId(self.features.has(Feature::Tenants).into())
    }

    /// The name of the tenant that has this topic.
    pub(super) fn tenant_of(&self, topic: &str) -> &'static str {
        let is_foreign = topic == NEIGHBOR_TOPIC || is_system_topic(topic);
        if is_foreign || !self.features.has(Feature::Tenants) {
            DEFAULT_TENANT
        } else {
            TENANT
        }
    }
}

impl World {
    /// Creates the tenant, and the user as which its group members subscribe to patterns.
    pub(super) fn create_tenant(&mut self) {
        let tenant = RegistryChange::CreateTenant {
            name: TENANT.into(),
            settings: TenantPatch {
                weight: Some(self.rng.pick(&[1, 10])),
                ..TenantPatch::default()
            },
        };
        let user = RegistryChange::CreateUser {
            name: USER.into(),
            tenant: self.plan.tenant_id(),
            role: Role::Admin,
            allows_external_login: true,
            credentials: vec![ScramCredential {
                mechanism: ScramMechanism::Sha256,
                iterations: 4_096,
                salt: vec![0; 16],
                stored_key: vec![0; 32],
                server_key: vec![0; 32],
            }],
        };
        for change in [tenant, user] {
            let records = change_registry(&self.consensus.image, None, change);
            assert!(records.is_ok(), "{records:?}");
            assert!(self.commit_decision(records));
        }
    }

    /// The principal of the workloads.
    pub(super) fn principal(&self) -> Principal {
        let registry = self.consensus.image.registry();
        let user = registry.principal(USER, String::new());
        user.unwrap_or_else(Principal::anonymous)
    }

    /// Records whether the other tenant has published.
    pub(super) fn record_neighbor(&mut self) {
        let partition = self.partition_named(NEIGHBOR_TOPIC, 0);
        if partition.is_some_and(|id| self.invariants.committed_end(id) > 0) {
            self.trace.reach(Feature::Tenants);
        }
    }
}
