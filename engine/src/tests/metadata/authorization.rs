//! Roles, ACLs and the ownership of producer ids.

use alloc::vec::Vec;

use super::tenants::{
    SHOP, acl, create_acls, create_tenant, create_user, delete_user, set_password,
};
use super::{apply_all, image_with_broker};
use crate::broker::ProducerIdAllocator;
use crate::ids::{Producer, ProducerEpoch, ProducerId, TenantId};
use crate::limits::PRODUCER_ID_SPREAD;
use crate::metadata::{Image, OFFSETS_TOPIC, PRODUCER_EPOCHS_MAX};
use crate::rejection::Rejection;
use crate::tenant::{
    AccessPolicy, Acl, AclOperation, Action, Authorizer, PatternType, Permission, Principal,
    RegistryChange, ResourceType, Role, TenantAccess, TopicAccess,
};

const BANK: TenantId = TenantId(2);
const READ_ORDERS: Action<'_> = Action::Topic(TopicAccess::Read, "orders");

fn image_with(acls: &[Acl]) -> Image {
    let mut image = image_with_broker(1);
    let changes = [
        create_tenant("shop"),
        create_tenant("bank"),
        create_user(TenantId::ZERO, "root", Role::Operator),
        create_user(TenantId::ZERO, "dave", Role::Admin),
        create_user(SHOP, "alice", Role::Admin),
        create_user(SHOP, "bob", Role::User),
        create_user(BANK, "carol", Role::User),
        create_acls(SHOP, acls.into()),
    ];
    apply_all(&mut image, &changes.map(Into::into));
    image
}

fn login(image: &Image, user: &str) -> Principal {
    image.registry().principal(user, "10.0.0.1".into()).unwrap()
}

fn allows(image: &Image, user: &str, action: Action<'_>) -> bool {
    Authorizer::new(
        image.registry(),
        &login(image, user),
        AccessPolicy::default(),
    )
    .check(action)
    .is_ok()
}

fn deny(acl: Acl) -> Acl {
    Acl {
        permission: Permission::Deny,
        ..acl
    }
}

fn prefixed(prefix: &str) -> Acl {
    Acl {
        pattern_type: PatternType::Prefixed,
        ..acl("bob", prefix)
    }
}

fn only(operation: AclOperation) -> Acl {
    Acl {
        operation,
        ..acl("bob", "orders")
    }
}

#[test]
fn acls_match_by_user_pattern_and_host_and_deny_wins() {
    let from = |host: &str| Acl {
        host: host.into(),
        ..acl("bob", "orders")
    };
    // The ACLs, whether bob may read orders, and whether bob may write to any topic.
    let cases: [(&[Acl], bool, bool); 15] = [
        (&[], false, false),
        (&[acl("bob", "orders")], true, true),
        (&[acl("*", "*")], true, true),
        (&[acl("alice", "orders")], false, false),
        (&[acl("bob", "order")], false, true),
        (&[prefixed("order")], true, true),
        (&[prefixed("orders2")], false, true),
        (&[only(AclOperation::Read)], true, false),
        (&[from("10.0.0.1"), deny(from("10.0.0.2"))], true, true),
        (&[from("10.0.0.2")], false, false),
        (&[acl("bob", "orders"), deny(acl("*", "*"))], false, false),
        (&[acl("bob", "orders"), deny(prefixed("o"))], false, false),
        (&[prefixed("or"), deny(prefixed("o"))], false, false),
        (
            &[prefixed("orders"), deny(acl("bob", "orders"))],
            false,
            true,
        ),
        (&[acl("bob", "*"), deny(prefixed("o"))], false, true),
    ];
    for (acls, reads, writes) in cases {
        let image = image_with(acls);
        assert_eq!(allows(&image, "bob", READ_ORDERS), reads, "{acls:?}");
        assert_eq!(
            allows(&image, "bob", Action::InitProducer),
            writes,
            "{acls:?}"
        );
        assert!(allows(&image, "alice", READ_ORDERS) && !allows(&image, "carol", READ_ORDERS));
    }
}

#[test]
fn describe_is_implied_by_allow_but_not_by_deny() {
    use TopicAccess::*;
    for listed in TopicAccess::ALL {
        let allowing = image_with(&[only(listed.operation())]);
        let denying = image_with(&[acl("bob", "*"), deny(only(listed.operation()))]);
        for access in TopicAccess::ALL {
            let action = Action::Topic(access, "orders");
            let is_implied = matches!(
                (listed, access),
                (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
            );
            assert_eq!(
                allows(&allowing, "bob", action),
                access == listed || is_implied
            );
            assert_eq!(allows(&denying, "bob", action), access != listed);
        }
    }
}

#[test]
fn no_acl_or_admin_role_grants_operator_actions() {
    let cluster = Acl {
        resource_type: ResourceType::Cluster,
        ..acl("bob", "kafka-cluster")
    };
    let image = image_with(&[cluster]);
    let allowed = |action| {
        Vec::from_iter(
            ["root", "dave", "alice", "bob"]
                .into_iter()
                .filter(|user| allows(&image, user, action)),
        )
    };
    for action in [
        Action::AlterCluster,
        Action::DescribeCluster,
        Action::AlterTenants,
        Action::Tenant(TenantAccess::Describe, "bank"),
    ] {
        assert_eq!(allowed(action), ["root"], "{action:?}");
    }
    assert_eq!(
        allowed(Action::Tenant(TenantAccess::AlterUsers, "shop")),
        ["root", "alice"]
    );
    assert_eq!(allowed(Action::InitProducer).len(), 4);
    assert_eq!(allowed(Action::Topic(TopicAccess::Create, "new")).len(), 4);
    assert!(allowed(Action::Topic(TopicAccess::Write, OFFSETS_TOPIC)).is_empty());
    let read_offsets = Action::Topic(TopicAccess::Read, OFFSETS_TOPIC);
    assert!(allows(&image, "root", read_offsets) && !allows(&image, "dave", read_offsets));
}

#[test]
fn revoked_forged_and_anonymous_principals_are_denied() {
    let mut image = image_with(&[acl("*", "*")]);
    let forged = Principal {
        tenant: "shop".into(),
        tenant_id: SHOP,
        ..login(&image, "carol")
    };
    let principals = [
        login(&image, "alice"),
        login(&image, "bob"),
        forged,
        Principal::anonymous(),
    ];
    let changes = [
        set_password(SHOP, "alice"),
        delete_user(SHOP, "bob"),
        create_user(SHOP, "bob", Role::Admin),
    ];
    apply_all(&mut image, &changes.map(Into::into));
    for principal in &principals {
        let authorizer = Authorizer::new(image.registry(), principal, AccessPolicy::default());
        for action in [READ_ORDERS, Action::InitProducer, Action::DescribeBrokers] {
            assert!(
                authorizer.check(action).is_err(),
                "{principal:?} {action:?}"
            );
        }
    }
}

#[test]
fn stale_broker_serves_only_anonymous_clients_and_diagnostics() {
    let image = image_with(&[]);
    let policy = AccessPolicy {
        trusts_anonymous: true,
        is_stale: true,
    };
    let check =
        |principal, action| Authorizer::new(image.registry(), &principal, policy).check(action);
    assert_eq!(
        check(login(&image, "alice"), Action::DescribeBrokers),
        Err(Rejection::CredentialsStale)
    );
    assert_eq!(
        check(login(&image, "root"), READ_ORDERS),
        Err(Rejection::CredentialsStale)
    );
    assert_eq!(
        check(login(&image, "root"), Action::AlterCluster),
        Err(Rejection::CredentialsStale)
    );
    assert_eq!(
        check(login(&image, "root"), Action::DescribeCluster),
        Ok(())
    );
    assert_eq!(check(Principal::anonymous(), READ_ORDERS), Ok(()));
}

#[test]
fn tenant_can_neither_bump_nor_evict_the_epochs_of_another() {
    let mut image = image_with(&[]);
    *image.fields_for_tests().next_producer_id = ProducerId(1 << 50);
    let mut bump = |owner, caller, range: u64| {
        let id = image.tag_producer_id(ProducerId(range * PRODUCER_ID_SPREAD + 7), owner);
        assert_eq!(id.get() / PRODUCER_ID_SPREAD, range);
        let epoch = ProducerEpoch::ZERO;
        let (records, bumped) =
            ProducerIdAllocator::plan_epoch_bump(&image, caller, Producer { id, epoch });
        apply_all(&mut image, &records);
        bumped.map(|producer| producer.epoch.get())
    };
    let tenants = [TenantId::ZERO, SHOP, BANK];
    for (owner, range) in tenants.into_iter().zip(0..) {
        for caller in tenants {
            assert_eq!(bump(owner, caller, range), (owner == caller).then_some(1));
        }
    }
    for range in (3..).take(PRODUCER_EPOCHS_MAX) {
        assert_eq!(bump(BANK, BANK, range), Some(1));
    }
    assert_eq!(
        tenants.map(|tenant| bump(tenant, tenant, tenant.get().into())),
        [Some(2), Some(2), None]
    );
    apply_all(
        &mut image,
        &[RegistryChange::DeleteTenant { tenant: BANK }.into()],
    );
    assert!(
        image
            .fields_for_tests()
            .producer_epochs
            .keys()
            .eq([&TenantId::ZERO, &SHOP])
    );
    assert_eq!(Image::decode_snapshot(&image.encode_snapshot()), Ok(image));
}
