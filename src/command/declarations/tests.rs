#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;

use corelog_engine::metadata::{ClusterSetting, GroupSetting, Setting};

use super::conflicts::Comparison;
use super::format::format;
use super::model::{Declarations, Entry, Handling, Item, Object};
use super::parse::{Options, parse};
use super::plan::{Step, changes, deletions};
use super::validate::validate;

fn read(files: &[&str]) -> Result<Declarations, String> {
    let mut declared = Declarations::default();
    for (text, name) in files.iter().zip(["a.toml", "b.toml"]) {
        parse(Path::new(name), text, Options::default(), &mut declared)
            .map_err(|failure| failure.message)?;
    }
    validate(&mut declared).map_err(|failure| failure.message)?;
    Ok(declared)
}

fn headlines(mut steps: Vec<Step<'_>>) -> Vec<String> {
    steps.sort_by_key(|step| step.stage("me"));
    steps.iter().map(|step| step.lines().remove(0)).collect()
}

#[test]
fn error_has_the_line_of_its_cause() {
    for (text, expected) in [
        ("[tenants.a]\nweight = ", "line 2: invalid TOML"),
        ("\n[topics.t]", "line 2: unknown key topics"),
        ("[tenants.a]\n\nweight = 0", "line 3: tenant a: weight is 0"),
        (
            "\n[tenants.'a b']",
            "line 2: tenant a b: invalid tenant name",
        ),
        (
            "[tenants.a.quotas]\n\nbytes = 1",
            "line 3: quotas of tenant a: unknown quota",
        ),
        (
            "[tenants.a.quotas]\n\nburst_ms = '9d'",
            "line 3: quotas of tenant a: invalid burst_ms",
        ),
        (
            "[tenants.a.topics.t]\n\nretention.mss = 1",
            "line 3: topic a/t: retention.mss is not",
        ),
        (
            "[tenants.a.topics.t]\n\nretention.ms = '1GiB'",
            "line 3: topic a/t: retention.ms = 1GiB",
        ),
        (
            "[tenants.a.topics.t.eu]\npartitions = 1",
            "contains a dot in quotes",
        ),
        ("[tenants.a.topics.t.eu]", "line 1: unknown key eu"),
        (
            "[tenants.a.topics.t]\n'segment.ms' = 1\nsegment.ms = 2",
            "is already declared",
        ),
        (
            "\n[tenants.a.topics.'t t']",
            "line 2: topic a/t t: a topic name",
        ),
        (
            "[tenants.a.groups.g]\n\nx = 1",
            "line 3: settings of group a/g: x is not",
        ),
        (
            "[tenants.a.users.u]\nrole = 'operator'",
            "line 2: user u of tenant a",
        ),
        (
            "[tenants.a.users.u]\npassword = 'hunter2'",
            "line 2: a file cannot",
        ),
        (
            "[tenants.a.users.u]\npassword_hashes = ['hunter2']",
            "must have the form",
        ),
        (
            "[tenants.a.users.u]\npassword_env = 'APPLY_PASSWORD_A__UNSET'",
            "line 2: variable APPLY_PASSWORD_A__UNSET is not set",
        ),
        (
            "[tenants.a.users.u]\npassword_env = 'PATH'",
            "cannot read the variable PATH",
        ),
        (
            "[tenants.a.users.u]\npassword_env = 'APPLY_PASSWORD_A__B__U'",
            "cannot read the variable",
        ),
        (
            "[tenants.a.users.u]\npassword_env = 'APPLY_PASSWORD_A___U'",
            "cannot read the variable",
        ),
        (
            "[tenants.a.users.u]\n[tenants.b.users.u]",
            "line 2: user u of tenant b: user name u is taken",
        ),
        (
            "[tenants.a]\nacls = [\n{ user = 'u' },\n]",
            "line 3: an ACL needs",
        ),
        (
            "\n[[tenants.a.acls]]\nuser = 'u'\noperation = 'read'\ntopic = 't'\nhost = 'h'",
            "line 2: ACL",
        ),
        (
            "[cluster.brokers.1]\n\ntopics_max = 1",
            "line 3: settings of broker 1: topics_max must",
        ),
    ] {
        let error = read(&[text]).unwrap_err();
        assert!(
            error.starts_with("a.toml, ") && error.contains(expected),
            "{error}"
        );
        assert!(!error.contains("hunter2"), "{error}");
    }
    let twice = read(&["[tenants.a.topics.t]", "\n[tenants.a.topics.t]"]).unwrap_err();
    assert!(
        twice.starts_with("b.toml, line 2: topic a/t is already declared in a.toml, line 1"),
        "{twice}"
    );
}

#[test]
fn formatted_file_is_read_as_it_was_written() {
    let text = r#"[cluster.settings]
auto_create_topics = true

[cluster.brokers.2]
log_level = "debug"

[cluster.quotas.client_ids."a.b"]
ingress_bytes_per_s = "5MiB"

[tenants.shop]
weight = 2
acls = [
  { user = "*", operation = ["all"], topic = "private-", prefixed = true, host = "::1", deny = true },
  { user = "bob", operation = ["read", "describe_configs"], cluster = true },
]
[tenants.shop.users]
[tenants.shop.topics]
[tenants.shop.groups]

[tenants.shop.users."spiffe://shop/bob"]
role = "user"
no_password = true

[tenants.shop.topics."orders.eu"]
partitions = 6
cleanup.policy = "compact,delete"
min.cleanable.dirty.ratio = "0.25"
retention.ms = "7d"

[tenants.shop.groups."é \"\\\U0000000A\U0000202E"]
corelog.retry.backoff.ms = 1500
"#;
    assert_eq!(format(&read(&[text]).unwrap()), text);
}

/// TOML could not have both `a.b` and `a.b.c` as keys.
#[test]
fn all_settings_fit_in_one_table() {
    let topic = Vec::from_iter(Setting::ALL.iter().map(|setting| setting.name()));
    let group = Vec::from_iter(GroupSetting::ALL.iter().map(|setting| setting.name()));
    let cluster = Vec::from_iter(ClusterSetting::ALL.iter().map(|setting| setting.name()));
    for names in [topic, group, cluster] {
        let mut entry = Entry::default();
        names
            .iter()
            .for_each(|name| entry.set(name, 1, Handling::Managed));
        let [mut written, mut parsed] = [(); 2].map(|()| Declarations::default());
        written.entries.insert(Object::Settings, entry);
        parse(
            Path::new("a"),
            &format(&written),
            Options::default(),
            &mut parsed,
        )
        .unwrap();
        assert_eq!(
            parsed.entries[&Object::Settings].properties.len(),
            names.len()
        );
    }
}

#[test]
fn only_the_lists_of_the_files_are_pruned() {
    let live = read(&["
        [tenants.other]
        [tenants.a.users]
        me = {}
        gone = {}
        [tenants.a.groups.g]
        corelog.dead_letter.topic = 'failed'
        [tenants.a.topics]
        t = {}
        old = {}
        failed = {}
        't.g.dlq' = {}
        'old.g.dlq' = {}
        mirrored = { corelog.mirror.source = '11111111111111111111111111111111' }"])
    .unwrap();
    let pruned = |text| headlines(deletions(&read(&[text]).unwrap(), &live, "me"));
    assert_eq!(pruned("[tenants.a]"), [""; 0]);
    assert_eq!(
        pruned("[tenants.a.users]"),
        ["delete user gone of tenant a"]
    );
    assert_eq!(
        pruned("[tenants.a.topics.t]"),
        ["delete topic a/old", "delete topic a/old.g.dlq"]
    );
    assert_eq!(pruned("[cluster]\n[tenants.a]"), ["delete tenant other"]);
}

#[test]
fn denials_precede_grants_and_the_caller_comes_last() {
    let declared = read(&["
        [tenants.a]
        users = { me = {}, u = {} }
        groups.g = { corelog.dead_letter.topic = 'z' }
        topics.z = {}
        acls = [
            { user = 'u', operation = 'read', topic = '*' },
            { user = 'u', operation = 'read', topic = 'z', deny = true },
        ]"])
    .unwrap();
    let steps = headlines(changes(&declared, &Declarations::default()));
    let expected = [
        "tenant a", "topic", "group", "=deny", "=allow", "user u", "user me",
    ];
    assert_eq!(steps.len(), expected.len());
    assert!(
        steps
            .iter()
            .zip(expected)
            .all(|(step, part)| step.contains(part)),
        "{steps:?}"
    );
}

#[test]
fn conflicts_with_the_cluster_are_found_before_any_change() {
    let mut live = read(&["
        [tenants.default.users.root]
        role = 'operator'
        [tenants.b.users.taken]
        [tenants.b.topics.t]
        [tenants.a.users.u]
        [tenants.a.topics.a_b]
        partitions = 4"])
    .unwrap();
    live.add("a", Item::Quotas, Entry::default());
    for (text, expected) in [
        (
            "[tenants.a.topics.a_b]\npartitions = 2",
            "line 2: topic a/a_b: partitions is 2",
        ),
        ("[tenants.a.topics.'a.b']", "collides with a_b"),
        ("[tenants.a.users.taken]", "tenant b has a user"),
        ("[tenants.default.users]", "last operator"),
        ("[tenants.default.users.root]", "last operator"),
        (
            "[tenants.default.users]\nroot = {}\nnew = { role = 'operator' }",
            "last operator with a password",
        ),
        (
            &format!(
                "[tenants.a.users]\n{}",
                Vec::from_iter((0..1_000).map(|n| format!("u{n} = {{}}"))).join("\n")
            ),
            "more than 1000 users",
        ),
        (
            "[tenants.a.groups.g]\ncorelog.dead_letter.topic = 'x'",
            "x does not exist",
        ),
        (
            "[tenants.a]\nusers = {}\nacls = [{ user = 'u', operation = 'all', topic = '*' }]",
            "would delete it",
        ),
        (
            "[cluster]\n[tenants.a]",
            "tenant b: it is not declared, but has topics",
        ),
        (
            "[tenants.a]\nquotas.partitions = 5\ntopics = { x = {}, y = {} }",
            "topic a/y: the tenant would exceed",
        ),
    ] {
        let declared = read(&[text]).unwrap();
        let mut steps = changes(&declared, &live);
        steps.extend(deletions(&declared, &live, "me"));
        steps.sort_by_key(|step| step.stage("me"));
        let (declared, live, steps) = (&declared, &live, &steps[..]);
        let errors = Comparison {
            declared,
            live,
            steps,
        }
        .conflicts(&BTreeMap::new());
        assert!(
            errors.len() == 1 && errors[0].contains(expected),
            "{text}: {errors:?}"
        );
    }
}
