//! Tenants, users, ACLs and the partitions quota.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::{BROKER, apply_all, config, create, image_with_broker, plan, request, sequential_ids};
use crate::controller::{
    TopicChange, TopicDefaults, TopicRequest, change_topic, delete_topic, ensure_offsets_topic,
};
use crate::encoding;
use crate::ids::{ClusterId, CoreIndex, TenantId};
use crate::metadata::recovery::RecoveryRequest;
use crate::metadata::{Applied, ApplyError, FeatureLevel, Image, MetadataRecord};
use crate::quota::{BrokerQuotas, UsageTable};
use crate::rejection::Rejection;
use crate::tenant::limits::*;
use crate::tenant::{
    Acl, AclFilter, AclOperation, Author, PatternFilter, PatternType, Permission, Quota,
    QuotaScope, Registry, RegistryChange as Change, ResourceType, Role, Rotation, ScramCredential,
    ScramMechanism, Tenant, TenantPatch, User, UserPatch,
};
use crate::time::{Monotonic, Wall};

const DEFAULT: TenantId = TenantId::ZERO;
pub(crate) const SHOP: TenantId = TenantId(1);
const DENIED: Result<(), Rejection> = Err(Rejection::ClusterAuthorizationFailed(None));

pub(super) fn credential() -> ScramCredential {
    ScramCredential {
        mechanism: ScramMechanism::Sha256,
        iterations: 4_096,
        salt: vec![1; 16],
        stored_key: vec![2; 32],
        server_key: vec![3; 32],
    }
}

pub(crate) fn acl(user: &str, resource: &str) -> Acl {
    Acl {
        user: user.into(),
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        resource: resource.into(),
        host: "*".into(),
        operation: AclOperation::All,
        permission: Permission::Allow,
    }
}

pub(crate) fn create_tenant(name: &str) -> Change {
    Change::CreateTenant {
        name: name.into(),
        settings: TenantPatch::default(),
    }
}

pub(super) fn set_quota(tenant: TenantId, quota: Quota, limit: Option<u64>) -> Change {
    let patch = TenantPatch {
        quotas: [(quota, limit)].into(),
        ..TenantPatch::default()
    };
    Change::AlterTenant { tenant, patch }
}

pub(super) fn set_rule(scope: QuotaScope, quota: Quota, limit: Option<u64>) -> Change {
    let quotas = [(quota, limit)].into();
    Change::AlterQuotaRule { scope, quotas }
}

pub(crate) fn create_user(tenant: TenantId, name: &str, role: Role) -> Change {
    Change::CreateUser {
        name: name.into(),
        tenant,
        role,
        credentials: vec![credential()],
        allows_external_login: true,
    }
}

pub(super) fn alter_user(
    tenant: TenantId,
    name: &str,
    edit: impl FnOnce(&mut UserPatch),
) -> Change {
    let mut patch = UserPatch::default();
    edit(&mut patch);
    Change::AlterUser {
        name: name.into(),
        tenant,
        patch,
    }
}

pub(super) fn set_role(tenant: TenantId, name: &str, role: Role) -> Change {
    alter_user(tenant, name, |patch| patch.role = Some(role))
}

pub(super) fn set_password(tenant: TenantId, name: &str) -> Change {
    alter_user(tenant, name, |patch| {
        patch.set_credentials.push(credential())
    })
}

pub(super) fn delete_password(tenant: TenantId, name: &str) -> Change {
    alter_user(tenant, name, |patch| {
        patch.delete_credentials.push(ScramMechanism::Sha256)
    })
}

pub(super) fn delete_user(tenant: TenantId, name: &str) -> Change {
    Change::DeleteUser {
        name: name.into(),
        tenant,
    }
}

pub(crate) fn create_acls(tenant: TenantId, acls: Vec<Acl>) -> Change {
    Change::CreateAcls { tenant, acls }
}

pub(super) fn initial_operator() -> Change {
    Change::CreateInitialOperator {
        credentials: vec![credential()],
    }
}

fn fixture() -> Image {
    let mut image = image_with_broker(1);
    let changes = [
        initial_operator(),
        create_user(DEFAULT, "dana", Role::Admin),
        create_tenant("shop"),
        create_user(SHOP, "alice", Role::Admin),
        create_user(SHOP, "bob", Role::User),
    ];
    apply_all(&mut image, &changes.map(MetadataRecord::from));
    image
}

fn by(image: &Image, user: &str, change: Change) -> MetadataRecord {
    let principal = image.registry().principal(user, "10.0.0.1".into());
    MetadataRecord::RegistryChanged {
        author: Author::of(&principal.unwrap()),
        change,
    }
}

fn apply(image: &mut Image, record: impl Into<MetadataRecord>) -> Result<(), Rejection> {
    match image.apply(&record.into()) {
        Ok(_) => Ok(()),
        Err(ApplyError::Tenant(error)) => Err(error.rejection),
        Err(other) => panic!("{other}"),
    }
}

/// The result of a change, which is not kept.
fn attempt(image: &Image, user: &str, change: Change) -> Result<(), Rejection> {
    apply(&mut image.clone(), by(image, user, change))
}

fn shop_topic(name: &str, partitions: i32) -> TopicRequest {
    TopicRequest {
        tenant: "shop".into(),
        tenant_id: Some(SHOP),
        ..request(name, partitions)
    }
}

#[test]
fn users_cannot_escalate_or_reach_other_tenants() {
    let mut image = fixture();
    apply(&mut image, create_user(DEFAULT, "root", Role::Operator)).unwrap();
    for (user, change) in [
        ("dana", set_password(DEFAULT, "root")),
        ("dana", set_role(DEFAULT, "root", Role::User)),
        ("dana", delete_user(DEFAULT, "root")),
        ("dana", set_role(DEFAULT, "dana", Role::Operator)),
        ("dana", create_user(DEFAULT, "new", Role::Operator)),
        ("dana", create_user(SHOP, "new", Role::User)),
        ("dana", set_password(SHOP, "bob")),
        ("dana", delete_user(SHOP, "bob")),
        ("dana", create_acls(SHOP, vec![acl("bob", "a")])),
        ("dana", create_tenant("new")),
        ("alice", set_quota(SHOP, Quota::Groups, None)),
        ("alice", Change::DeleteTenant { tenant: SHOP }),
        ("bob", set_role(SHOP, "bob", Role::Admin)),
        ("bob", set_password(SHOP, "alice")),
        ("bob", create_acls(SHOP, vec![acl("bob", "a")])),
    ] {
        assert_eq!(attempt(&image, user, change.clone()), DENIED, "{change:?}");
        attempt(&image, "admin", change).unwrap();
    }
    for change in [set_password(SHOP, "root"), delete_user(SHOP, "dana")] {
        assert_eq!(
            attempt(&image, "alice", change),
            Err(Rejection::UnknownUser)
        );
    }
    attempt(&image, "bob", set_password(SHOP, "bob")).unwrap();
    apply(&mut image, delete_password(SHOP, "bob")).unwrap();
    assert_eq!(attempt(&image, "bob", set_password(SHOP, "bob")), DENIED);
}

#[test]
fn pending_change_fails_after_its_author_loses_the_right() {
    let acls = vec![Acl {
        resource_type: ResourceType::Cluster,
        ..acl("bob", "kafka-cluster")
    }];
    let grant = create_acls(SHOP, acls.clone());
    let retriable = Err(Rejection::CredentialsStale);
    for (user, revocation, expected) in [
        ("alice", set_password(SHOP, "alice"), retriable),
        ("alice", set_role(SHOP, "alice", Role::User), DENIED),
        ("alice", delete_user(SHOP, "alice"), retriable),
        ("bob", Change::DeleteAcls { tenant: SHOP, acls }, DENIED),
    ] {
        let mut image = fixture();
        let pending = by(&image, user, grant.clone());
        apply_all(
            &mut image,
            &[grant.clone().into(), pending.clone(), revocation.into()],
        );
        assert_eq!(apply(&mut image, pending), expected);
    }
}

pub(super) fn rotate(tenant: TenantId, name: &str, key: u8, rotation: Rotation) -> Change {
    alter_user(tenant, name, |patch| {
        patch.rotation = Some(rotation);
        patch.set_credentials.push(ScramCredential {
            stored_key: vec![key; 32],
            ..credential()
        });
    })
}

#[test]
fn one_old_password_is_kept_until_it_is_dropped_or_replaced() {
    let mut image = fixture();
    let mut logins = Vec::new();
    let mut valid_after = |change: Change| {
        logins.extend(image.registry().principal("bob", "::1".into()));
        apply(&mut image, change).unwrap();
        assert_eq!(
            Image::decode_snapshot(&image.encode_snapshot()).as_ref(),
            Ok(&image)
        );
        Vec::from_iter(
            logins
                .iter()
                .map(|login| image.registry().role(login).is_some()),
        )
    };
    let keep = |key| rotate(SHOP, "bob", key, Rotation::KeepOld);
    let drop = alter_user(SHOP, "bob", |patch| {
        patch.rotation = Some(Rotation::DropOld)
    });
    assert_eq!(valid_after(keep(4)), [true]);
    assert_eq!(valid_after(keep(5)), [false, true]);
    assert_eq!(
        valid_after(set_role(SHOP, "bob", Role::Admin)),
        [false, true, true]
    );
    assert_eq!(valid_after(drop), [false, false, true, true]);
    assert_eq!(valid_after(keep(6))[2..], [true; 3]);
    assert_eq!(valid_after(set_password(SHOP, "bob")), [false; 6]);

    let other_salt = alter_user(SHOP, "bob", |patch| {
        patch.rotation = Some(Rotation::KeepOld);
        patch.set_credentials.push(ScramCredential {
            salt: vec![9],
            ..credential()
        });
    });
    assert_eq!(
        apply(&mut image, other_salt),
        Err(Rejection::UnacceptableCredential)
    );
}

#[test]
fn old_passwords_and_wide_names_need_their_feature_level() {
    let mut old = Image::new();
    apply_all(
        &mut old,
        &[MetadataRecord::FeatureLevel {
            level: FeatureLevel::V0_2,
        }],
    );
    let changes = [create_tenant("shop"), create_user(SHOP, "bob", Role::User)];
    apply_all(&mut old, &changes.map(MetadataRecord::from));
    let long = "x".repeat(USER_NAME_BYTES_MAX);
    for change in [
        rotate(SHOP, "bob", 4, Rotation::KeepOld),
        create_user(SHOP, "CN=app,O=Müller AG", Role::User),
        create_user(SHOP, &long, Role::User),
        create_acls(
            SHOP,
            vec![acl("bob", "a"), acl("spiffe://example.org/app", "a")],
        ),
    ] {
        let refused = old.check_registry_change(None, &change).unwrap_err();
        assert!(refused.detail.contains("finalize-upgrade"), "{change:?}");
        let record = MetadataRecord::from(change);
        assert_eq!(
            MetadataRecord::decode(&record.encode()).as_ref(),
            Ok(&record)
        );
        apply(&mut fixture(), record).unwrap();
    }
}

#[test]
fn last_operator_cannot_be_locked_out() {
    let mut image = fixture();
    assert_eq!(
        image.apply(&initial_operator().into()),
        Ok(Applied::Nothing)
    );
    let check = |image: &Image, expected| {
        for change in [
            delete_user(DEFAULT, "admin"),
            delete_password(DEFAULT, "admin"),
            set_role(DEFAULT, "admin", Role::Admin),
        ] {
            assert_eq!(attempt(image, "admin", change), expected);
        }
        attempt(image, "admin", set_password(DEFAULT, "admin")).unwrap();
    };
    check(&image, Err(Rejection::LastOperator));
    apply(&mut image, create_user(DEFAULT, "root", Role::Operator)).unwrap();
    check(&image, Ok(()));
    apply(&mut image, delete_password(DEFAULT, "root")).unwrap();
    check(&image, Err(Rejection::LastOperator));
}

#[test]
fn recreated_user_inherits_no_session_and_no_acl() {
    let mut image = fixture();
    let session = image.registry().principal("bob", "".into()).unwrap();
    let changes = [
        create_acls(SHOP, vec![acl("bob", "a"), acl("*", "a")]),
        delete_user(SHOP, "bob"),
        create_user(SHOP, "bob", Role::User),
    ];
    apply_all(&mut image, &changes.map(MetadataRecord::from));
    assert_eq!(image.registry().role(&session), None);
    assert_eq!(
        image.registry().tenant(SHOP).unwrap().acls,
        [acl("*", "a")].into()
    );
}

#[test]
fn topics_never_outlive_their_tenant() {
    let mut image = fixture();
    let mut ids = sequential_ids();
    let delete = Change::DeleteTenant { tenant: SHOP };
    let planned = plan(&image, &shop_topic("orders", 1), &mut ids).unwrap();
    apply_all(&mut image, &planned.records);
    assert_eq!(
        apply(&mut image, delete.clone()),
        Err(Rejection::TenantNotEmpty)
    );
    let records = delete_topic(&image, planned.topic, None).unwrap();
    apply_all(&mut image, &records);
    for change in [delete, create_tenant("shop")] {
        apply(&mut image, change).unwrap();
        assert_eq!(image.registry().user("alice"), None);
        assert_eq!(
            apply(&mut image, planned.records[0].clone()),
            Err(Rejection::UnknownTenant)
        );
        plan(&image, &shop_topic("orders", 1), &mut ids).unwrap_err();
    }
}

#[test]
fn partitions_quota_holds_at_planning_and_at_apply() {
    let mut image = fixture();
    let mut ids = sequential_ids();
    let defaults = TopicDefaults::default();
    apply(&mut image, set_quota(SHOP, Quota::Partitions, Some(5))).unwrap();
    create(&mut image, &shop_topic("a", 3), &mut ids);
    let topic = image.topic_named("shop", "a").unwrap().id;
    let mut plans = |added: u32, validate_only| {
        let change = TopicChange {
            topic,
            partitions: Some(3 + added),
            validate_only,
            ..TopicChange::default()
        };
        let request = TopicRequest {
            validate_only,
            ..shop_topic("b", added as i32)
        };
        [
            change_topic(&image, &change, &defaults, &mut ids),
            plan(&image, &request, &mut ids),
        ]
    };
    let exceeded = |used| Rejection::quota_exceeded(Quota::Partitions, 5, used);
    for result in plans(3, true).into_iter().chain(plans(3, false)) {
        assert_eq!(result.unwrap_err().rejection, exceeded(3));
    }
    let [grow, add] = plans(2, false).map(|plan| plan.unwrap().records.remove(0));
    for (first, second) in [(grow.clone(), add.clone()), (add, grow)] {
        let mut image = image.clone();
        apply(&mut image, first).unwrap();
        assert_eq!(apply(&mut image, second), Err(exceeded(5)));
    }
    apply(&mut image, set_quota(DEFAULT, Quota::Partitions, Some(0))).unwrap();
    let records = ensure_offsets_topic(&image, &defaults, &mut ids).unwrap();
    apply_all(&mut image, &records);
    assert_eq!(image.tenant_partition_count("default"), 0);
}

#[test]
fn invalid_changes_are_rejected() {
    let image = fixture();
    let long = "x".repeat(NAME_BYTES_MAX + 1);
    for name in ["", "*", "..", "a/b", "a:b", "a\n", &long] {
        attempt(&image, "admin", create_tenant(name)).unwrap_err();
    }
    let long = "x".repeat(USER_NAME_BYTES_MAX + 1);
    for name in [
        "",
        "..",
        "-a",
        "a\n",
        "a ",
        "\u{feff}a",
        "a\u{202e}b",
        "User:a",
        "a-*",
        &long,
    ] {
        attempt(&image, "admin", create_user(SHOP, name, Role::User)).unwrap_err();
        attempt(&image, "admin", create_acls(SHOP, vec![acl(name, "a")])).unwrap_err();
    }
    let from = |host: &str| {
        create_acls(
            SHOP,
            vec![Acl {
                host: host.into(),
                ..acl("bob", "a")
            }],
        )
    };
    let slow = ScramCredential {
        iterations: u32::MAX,
        ..credential()
    };
    attempt(&image, "admin", from("10.0.0.1")).unwrap();
    for change in [
        create_tenant("default"),
        Change::DeleteTenant { tenant: DEFAULT },
        set_quota(SHOP, Quota::IngressBytesPerS, Some(0)),
        create_user(SHOP, "ANONYMOUS", Role::User),
        create_user(SHOP, "*", Role::User),
        create_user(SHOP, "with:password", Role::User),
        create_user(SHOP, "dana", Role::User),
        create_user(TenantId(2), "new", Role::User),
        set_role(SHOP, "bob", Role::Operator),
        alter_user(SHOP, "bob", |patch| patch.set_credentials.push(slow)),
        alter_user(SHOP, "bob", |patch| {
            patch.set_credentials = vec![credential(); 2]
        }),
        create_acls(SHOP, vec![acl("bob", "")]),
        from("localhost"),
        from("::ffff:10.0.0.1"),
    ] {
        assert!(
            attempt(&image, "admin", change.clone()).is_err(),
            "{change:?}"
        );
    }
}

#[test]
fn tenant_at_its_limits_does_not_affect_others() {
    let mut image = fixture();
    for index in 2..USERS_PER_TENANT_MAX {
        apply(
            &mut image,
            create_user(SHOP, &format!("{index}"), Role::User),
        )
        .unwrap();
    }
    for index in 0..ACLS_PER_TENANT_MAX {
        apply(
            &mut image,
            create_acls(SHOP, vec![acl("bob", &format!("{index}"))]),
        )
        .unwrap();
    }
    apply(&mut image, create_acls(SHOP, vec![acl("bob", "0")])).unwrap();
    for (tenant, expected) in [
        (SHOP, Err(Rejection::MetadataLimitReached)),
        (DEFAULT, Ok(())),
    ] {
        for change in [
            create_user(tenant, "new", Role::User),
            create_acls(tenant, vec![acl("new", "a")]),
        ] {
            assert_eq!(apply(&mut image, change), expected);
        }
    }
    let mut topic = shop_topic("a", 1);
    topic.configs = vec![config(
        "leader.replication.throttled.replicas",
        &"0:1,".repeat(1_000),
    )];
    let error = plan(&image, &topic, &mut sequential_ids()).unwrap_err();
    assert!(error.detail.contains("3999 bytes"), "{error}");
    assert_eq!(Image::decode_snapshot(&image.encode_snapshot()), Ok(image));
}

#[test]
fn tenants_without_their_own_limit_follow_the_rule() {
    let mut image = fixture();
    let quota = Quota::Partitions;
    let limits = |image: &Image| {
        let tenants = image.registry().tenants();
        Vec::from_iter(tenants.map(|tenant| tenant.quotas.get(&quota).copied()))
    };
    let rule = |limit| set_rule(QuotaScope::Tenants, quota, limit);
    assert_eq!(attempt(&image, "dana", rule(Some(2))), DENIED);
    apply(&mut image, set_quota(SHOP, quota, Some(5))).unwrap();
    apply(&mut image, rule(Some(2))).unwrap();
    apply(&mut image, create_tenant("bank")).unwrap();
    assert_eq!(limits(&image), [Some(2), Some(5), Some(2)]);
    let restored = Image::decode_snapshot(&image.encode_snapshot());
    assert_eq!(restored.as_ref(), Ok(&image));

    apply(&mut image, set_quota(SHOP, quota, None)).unwrap();
    assert_eq!(limits(&image), [Some(2); 3]);
    apply(&mut image, rule(None)).unwrap();
    assert_eq!(limits(&image), [None; 3]);
    assert!(image.registry().quota_rules().is_empty());
}

#[test]
fn client_rules_are_bounded_and_hold_only_byte_rates() {
    let mut image = fixture();
    let rate = Quota::EgressBytesPerS;
    let client = |id: &str| QuotaScope::Client(id.into());
    for invalid in [
        set_rule(QuotaScope::Clients, Quota::RequestCpuPercent, Some(1)),
        set_rule(client("a"), rate, Some(0)),
        set_rule(client(""), rate, Some(1)),
        set_rule(client(&"a".repeat(CLIENT_ID_BYTES_MAX + 1)), rate, Some(1)),
    ] {
        assert_eq!(apply(&mut image, invalid), Err(Rejection::InvalidRequest));
    }
    apply(&mut image, set_rule(QuotaScope::Clients, rate, Some(1))).unwrap();
    for id in 1..QUOTA_RULES_MAX {
        apply(
            &mut image,
            set_rule(client(&format!("{id}")), rate, Some(2)),
        )
        .unwrap();
    }
    assert_eq!(
        apply(&mut image, set_rule(client("new"), rate, Some(2))),
        Err(Rejection::MetadataLimitReached)
    );
    apply(&mut image, set_rule(client("1"), rate, Some(3))).unwrap();
    let limit = |id| image.registry().client_quota(&client(id), rate);
    assert_eq!(["1", "2", "new"].map(limit), [Some(3), Some(2), Some(1)]);
}

#[test]
fn filters_follow_kafka_pattern_rules() {
    let prefixed = |name| Acl {
        pattern_type: PatternType::Prefixed,
        ..acl("bob", name)
    };
    let acls = [
        acl("bob", "ab"),
        prefixed("ab"),
        prefixed("a"),
        acl("bob", "*"),
        acl("bob", "a"),
        acl("*", "ab"),
    ];
    for (pattern, expected) in [
        (PatternFilter::Any, 0..2),
        (PatternFilter::Match, 0..4),
        (PatternFilter::Exact(PatternType::Prefixed), 1..2),
    ] {
        let filter = AclFilter {
            user: Some("bob".into()),
            resource: Some("ab".into()),
            pattern,
            ..AclFilter::default()
        };
        assert!(
            acls.iter()
                .filter(|acl| filter.matches(acl))
                .eq(&acls[expected])
        );
    }
}

#[test]
fn snapshot_with_an_invalid_registry_is_rejected() {
    use alloc::collections::BTreeMap;
    type Stored = (
        BTreeMap<u32, Tenant>,
        BTreeMap<alloc::string::String, User>,
        u32,
        u64,
    );
    let is_valid = |edit: fn(&mut Stored)| {
        let mut image = fixture();
        let mut stored = encoding::decode(&encoding::encode(image.registry(), 0)).unwrap();
        edit(&mut stored);
        *image.fields_for_tests().registry =
            encoding::decode::<Registry>(&encoding::encode(&stored, 0)).unwrap();
        Image::decode_snapshot(&image.encode_snapshot()).is_ok()
    };
    assert!(is_valid(|_| {}));
    assert!(!is_valid(|stored| drop(stored.0.remove(&1))));
    assert!(!is_valid(
        |stored| stored.0.get_mut(&0).unwrap().name = "a".into()
    ));
    assert!(!is_valid(|stored| stored.0.get_mut(&1).unwrap().weight = 0));
    assert!(!is_valid(
        |stored| stored.1.get_mut("bob").unwrap().role = Role::Operator
    ));
    assert!(!is_valid(|stored| stored.2 = 0));
    assert!(!is_valid(|stored| stored.3 = 1));
}

#[test]
fn recovery_does_not_reuse_the_id_of_a_lost_tenant() {
    let request = RecoveryRequest {
        time: Wall(1),
        operator: "operator".into(),
        reason: "reason".into(),
        previous_cluster: ClusterId([2; 16]),
        cluster: ClusterId([3; 16]),
        survivors: [BROKER].into(),
    };
    let recovered = image_with_broker(1).recover(request, 1, &mut sequential_ids());
    let mut image = Image::decode_snapshot(&recovered.unwrap().encode_snapshot()).unwrap();
    apply(&mut image, create_tenant("shop")).unwrap();
    assert!(image.registry().tenant_named("shop").unwrap().id > SHOP);
}

#[test]
fn stored_bytes_grow_only_by_ingress_while_reports_have_surplus_partitions() {
    let mut image = image_with_broker(1);
    image
        .apply(&set_quota(DEFAULT, Quota::StoredBytes, Some(1_000)).into())
        .unwrap();
    let mut quotas = BrokerQuotas::new(1, Monotonic(0));
    let mut now = Monotonic(0);
    let stored = [100, 200, 600].map(|reported| {
        let mut usage = UsageTable::default();
        usage.add_used(DEFAULT, Quota::Partitions, 1);
        usage.add_used(DEFAULT, Quota::StoredBytes, reported);
        usage.add_used(DEFAULT, Quota::IngressBytesPerS, 100);
        quotas.on_core_usage(CoreIndex(0), &usage);
        now = now.plus_ms(500);
        quotas.tick(now);
        quotas
            .view(&image, now)
            .cluster
            .get(DEFAULT, Quota::StoredBytes)
            .used
    });
    assert_eq!(stored, [100, 200, 300]);
}

#[test]
fn depth_of_prefix_acls_is_limited() {
    let prefix = |user, name: &str| Acl {
        pattern_type: PatternType::Prefixed,
        ..acl(user, name)
    };
    for suffix in ["", "0"] {
        let mut image = fixture();
        let mut create = |acls| apply(&mut image, create_acls(SHOP, acls));
        let level = |user, depth| prefix(user, &("a".repeat(depth) + suffix));
        create(
            (2..=ACL_PREFIX_DEPTH_MAX + 1)
                .map(|depth| level("bob", depth))
                .collect(),
        )
        .unwrap();
        for depth in [1, 100] {
            assert_eq!(
                create(vec![level("bob", depth)]),
                Err(Rejection::MetadataLimitReached)
            );
            create(vec![level("carol", depth)]).unwrap();
        }
        create(
            (0..1_000)
                .map(|index| prefix("bob", &format!("team-{index}")))
                .collect(),
        )
        .unwrap();
    }
}
