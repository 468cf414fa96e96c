//! Validation and filters of the ACL, SCRAM credential and quota APIs.

use std::collections::BTreeSet;

use corelog_harness::wait;
use corelog_wire::*;

use super::Scenario;

/// A tenant on corelog, and a user on Kafka.
pub const QUOTA_ENTITY: &str = "shop";

/// The names of the protocol's codes, in order.
const RESOURCES: &str = "unknown any topic group cluster transactional-id delegation-token user";
const PATTERNS: &str = "unknown any match literal prefixed";
const OPERATIONS: &str = "unknown any all read write create delete alter describe cluster-action \
                          describe-configs alter-configs idempotent-write create-tokens";
const PERMISSIONS: &str = "unknown any deny allow";

const ALL_ACLS: &str = "any any - - - any any";

/// The transcript refers to these by index.
const ACLS: [&str; 9] = [
    "topic literal orders User:bob * read allow",
    "topic literal orders User:bob 10.0.0.1 write deny",
    "topic literal * User:* * describe allow",
    "topic prefixed ord User:carol * all allow",
    "topic prefixed orders User:bob * read allow",
    "topic prefixed orders-eu User:bob * read allow",
    "group literal orders User:bob * read allow",
    "cluster literal kafka-cluster User:carol * alter allow",
    "transactional-id prefixed o User:carol * write allow",
];

pub fn run(scenario: &mut Scenario) {
    acl_filters(scenario);
    acl_validation(scenario);
    scram_credentials(scenario);
    quotas(scenario);
}

/// `-` is null.
fn nullable(word: &str) -> Option<WireString> {
    (word != "-").then(|| word.trim_matches('\'').into())
}

/// Parses `RESOURCE PATTERN NAME PRINCIPAL HOST OPERATION PERMISSION`.
fn filter(text: &str) -> DeleteAclsFilter {
    let words: Vec<_> = text.split(' ').collect();
    let code = |names: &str, index: usize| {
        names
            .split(' ')
            .position(|name| name == words[index])
            .unwrap() as i8
    };
    DeleteAclsFilter {
        resource_type_filter: code(RESOURCES, 0),
        pattern_type_filter: code(PATTERNS, 1),
        resource_name_filter: nullable(words[2]),
        principal_filter: nullable(words[3]),
        host_filter: nullable(words[4]),
        operation: code(OPERATIONS, 5),
        permission_type: code(PERMISSIONS, 6),
    }
}

pub fn create_acls(acls: &[&str]) -> CreateAclsRequest {
    let creations = acls.iter().map(|text| filter(text)).map(|acl| AclCreation {
        resource_type: acl.resource_type_filter,
        resource_name: acl.resource_name_filter.unwrap(),
        resource_pattern_type: acl.pattern_type_filter,
        principal: acl.principal_filter.unwrap(),
        host: acl.host_filter.unwrap(),
        operation: acl.operation,
        permission_type: acl.permission_type,
    });
    CreateAclsRequest {
        creations: creations.collect(),
    }
}

pub fn describe_acls(text: &str) -> DescribeAclsRequest {
    let filter = filter(text);
    DescribeAclsRequest {
        resource_type_filter: filter.resource_type_filter,
        resource_name_filter: filter.resource_name_filter,
        pattern_type_filter: filter.pattern_type_filter,
        principal_filter: filter.principal_filter,
        host_filter: filter.host_filter,
        operation: filter.operation,
        permission_type: filter.permission_type,
    }
}

pub fn delete_acls(filters: &[&str]) -> DeleteAclsRequest {
    DeleteAclsRequest {
        filters: filters.iter().map(|text| filter(text)).collect(),
    }
}

fn matching_acls(scenario: &mut Scenario, filter: &str) -> Vec<AclCreation> {
    let response = scenario.call(&describe_acls(filter));
    assert_eq!(response.error_code, ErrorCode::NONE, "{filter}");
    let mut acls = Vec::new();
    for resource in response.resources {
        acls.extend(resource.acls.into_iter().map(|acl| AclCreation {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            resource_pattern_type: resource.pattern_type,
            principal: acl.principal,
            host: acl.host,
            operation: acl.operation,
            permission_type: acl.permission_type,
        }));
    }
    acls
}

/// Replaces all ACLs. A Kafka broker applies a change shortly after the response.
pub fn set_acls(scenario: &mut Scenario, acls: &[&str]) {
    scenario.call(&delete_acls(&[ALL_ACLS]));
    let request = create_acls(acls);
    scenario.call(&request);
    wait::until("the broker has the new ACLs", || {
        let current = matching_acls(scenario, ALL_ACLS);
        current.len() == acls.len() && current.iter().all(|acl| request.creations.contains(acl))
    });
}

fn acl_filters(scenario: &mut Scenario) {
    set_acls(scenario, &ACLS);
    let all = create_acls(&ACLS);
    scenario.check("existing", &all);
    for filter in [
        ALL_ACLS,
        "topic any - - - any any",
        "topic any orders - - any any",
        "topic literal orders - - any any",
        "topic literal * - - any any",
        "topic prefixed orders - - any any",
        "topic prefixed - - - any any",
        "topic match orders - - any any",
        "topic match other - - any any",
        "topic match * - - any any",
        "topic match - - - any any",
        "any match orders-eu-1 - - any any",
        "any match orders User:bob - any any",
        "any any '' - - any any",
        "any any - User:* - any any",
        "any any - bob - any any",
        "any any - Group:bob - any any",
        "any any - - * any any",
        "any any - - 10.0.0.1 any any",
        "any any - - - read any",
        "any any - - - all any",
        "any any - - - describe any",
        "any any - - - create-tokens any",
        "any any - - - any deny",
        "delegation-token any - - - any any",
    ] {
        let index = |acl| {
            all.creations
                .iter()
                .position(|creation| *creation == acl)
                .unwrap()
        };
        let matches: BTreeSet<_> = matching_acls(scenario, filter)
            .into_iter()
            .map(index)
            .collect();
        scenario.record(format!("DescribeAcls {filter}"), format!("{matches:?}"));
    }
    let overlapping = [
        "user any - - - any any",
        "topic match orders - - any any",
        "any literal orders - - read any",
    ];
    for case in ["overlapping filters", "repeated request"] {
        let results = scenario.call(&delete_acls(&overlapping)).filter_results;
        let counts = Vec::from_iter(
            results
                .iter()
                .map(|result| (result.error_code.code(), result.matching_acls.len())),
        );
        scenario.record(format!("DeleteAcls {case}"), format!("{counts:?}"));
    }
    wait::until("three ACLs remain", || {
        matching_acls(scenario, ALL_ACLS).len() == 3
    });
}

fn acl_validation(scenario: &mut Scenario) {
    for acl in [
        "any literal orders User:bob * read allow",
        "topic any orders User:bob * read allow",
        "topic match orders User:bob * read allow",
        "topic literal '' User:bob * read allow",
        "topic prefixed * User:bob * read allow",
        "topic literal orders bob * read allow",
        "topic literal orders Group:bob * read allow",
        "topic literal orders User:bob example.com read allow",
        "topic literal orders User:bob 0:0:0:0:0:0:0:1 read allow",
        "topic literal orders User:bob * any allow",
        "topic literal orders User:bob * read any",
        "topic literal orders User:bob * unknown allow",
        "group literal orders User:bob * write allow",
        "cluster literal other User:bob * alter allow",
        "delegation-token literal token User:bob * describe allow",
    ] {
        scenario.check(acl, &create_acls(&[acl]));
    }
    let mixed = scenario.call(&create_acls(&[
        "topic literal '' User:bob * read allow",
        ACLS[0],
    ]));
    let codes = Vec::from_iter(mixed.results.iter().map(|result| result.error_code.name()));
    scenario.record("CreateAcls invalid and valid", codes.join(" "));
    let unknown = "unknown any - - - any any";
    scenario.check(unknown, &describe_acls(unknown));
    scenario.check(unknown, &delete_acls(&[unknown]));
}

/// Parses a list of `set USER MECHANISM ITERATIONS` and `delete USER MECHANISM`.
pub fn alter_credentials(text: &str) -> AlterUserScramCredentialsRequest {
    let mut request = AlterUserScramCredentialsRequest::default();
    for entry in text.split(", ") {
        let words: Vec<_> = entry.split(' ').collect();
        let name = nullable(words[1]).unwrap();
        let mechanism = words[2].parse().unwrap();
        match words[0] {
            "delete" => request
                .deletions
                .push(ScramCredentialDeletion { name, mechanism }),
            _ => request.upsertions.push(ScramCredentialUpsertion {
                name,
                mechanism,
                iterations: words[3].parse().unwrap(),
                salt: vec![1; 16].into(),
                salted_password: vec![2; if mechanism == 2 { 64 } else { 32 }].into(),
            }),
        }
    }
    request
}

fn scram_credentials(scenario: &mut Scenario) {
    for entries in [
        "set carol 1 4095",
        "set carol 1 16385",
        "set carol 1 -1",
        "set carol 0 4096",
        "set carol 3 4096",
        "set '' 1 4096",
        "delete '' 1",
        "delete carol 1",
        "set carol 1 4096",
        "delete carol 2",
        "delete carol 0",
        "set carol 1 4096, set carol 1 8192",
        "delete carol 1, set carol 2 4096",
        "set erin 1 4096, set erin 2 4096",
        "set dave 1 4096",
        "delete dave 1",
        "set dave 1 1, set carol 2 16384",
    ] {
        scenario.check(entries, &alter_credentials(entries));
    }
    let describe = |names: &str| DescribeUserScramCredentialsRequest {
        users: Some(
            names
                .split(' ')
                .map(|name| ScramUserName { name: name.into() })
                .collect(),
        ),
    };
    wait::until("carol has both credentials", || {
        let results = scenario.call(&describe("carol")).results;
        let infos = results[0].credential_infos.iter();
        BTreeSet::from_iter(infos.map(|credential| (credential.mechanism, credential.iterations)))
            == BTreeSet::from([(1, 4_096), (2, 16_384)])
    });
    for names in ["dave", "unknown", "carol carol"] {
        scenario.check(names, &describe(names));
    }
}

/// Parses `ENTITY_TYPE NAME KEY=VALUE...`. An empty value removes the quota.
pub fn alter_quotas(text: &str, validate_only: bool) -> AlterClientQuotasRequest {
    let words: Vec<_> = text.split(' ').collect();
    let ops = words[2..]
        .iter()
        .filter_map(|word| word.split_once('='))
        .map(|(key, value)| QuotaOperation {
            key: key.into(),
            value_bits: value.parse::<f64>().unwrap_or_default().to_bits() as i64,
            remove: value.is_empty(),
        });
    let entity = vec![QuotaEntity {
        entity_type: words[0].into(),
        entity_name: nullable(words[1]),
    }];
    AlterClientQuotasRequest {
        entries: vec![QuotaAlteration {
            entity,
            ops: ops.collect(),
        }],
        validate_only,
    }
}

fn quotas(scenario: &mut Scenario) {
    for change in [
        "user shop request_percentage=50",
        "user shop request_percentage=0.5",
        "user shop producer_byte_rate=",
        "user shop producer_byte_rate=0",
        "user shop producer_byte_rate=-1",
        "user shop producer_byte_rate=1.5",
        "user shop producer_byte_rate=1e30",
        "user shop producer_byte_rate=1 producer_byte_rate=2",
        "user shop controller_mutation_rate=1",
        "user shop unknown=1",
        "user bob producer_byte_rate=1",
        "user - producer_byte_rate=1",
        "client-id shop producer_byte_rate=1",
        "unknown shop producer_byte_rate=1",
    ] {
        scenario.check(change, &alter_quotas(change, true));
    }
    let request = alter_quotas("user shop consumer_byte_rate=1000", false);
    scenario.call(&request);
    wait::until("only the quota that was not a dry run is set", || {
        let entries = scenario
            .call(&DescribeClientQuotasRequest::default())
            .entries;
        let values = vec![QuotaValue {
            key: "consumer_byte_rate".into(),
            value_bits: 1000_f64.to_bits() as i64,
        }];
        entries
            == Some(vec![QuotaEntry {
                entity: request.entries[0].entity.clone(),
                values,
            }])
    });
    // Each component is `ENTITY_TYPE MATCH_TYPE NAME`.
    for filter in [
        "",
        "user 0 shop",
        "user 0 bob",
        "user 0 -",
        "user 1 -",
        "user 2 -",
        "user 2 shop",
        "user 3 -",
        "client-id 2 -",
        "unknown 2 -",
        "user 2 - user 2 -",
        "user 2 - client-id 2 -",
        "user 2 - ip 2 -",
    ] {
        let words: Vec<_> = filter.split_whitespace().collect();
        let components = words.chunks(3).map(|words| QuotaFilter {
            entity_type: words[0].into(),
            match_type: words[1].parse().unwrap(),
            match_name: nullable(words[2]),
        });
        let response = scenario.call(&DescribeClientQuotasRequest {
            components: components.collect(),
            strict: true,
        });
        let count = response.entries.unwrap_or_default().len();
        scenario.record(
            format!("DescribeClientQuotas [{filter}]"),
            format!("{} {count}", response.error_code.name()),
        );
    }
}
