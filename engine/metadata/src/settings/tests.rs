use super::*;

/// The bounds of a range, or a value of each form.
fn samples(domain: Domain) -> Vec<String> {
    let texts: &[&str] = match domain {
        Domain::Integer { min, max, .. } => return [min, max].map(|n| n.to_string()).into(),
        Domain::Choice(names) => names,
        Domain::Flag | Domain::EnabledFlag => &["false", "true"],
        Domain::Disabled(_) | Domain::LogFilter => &[],
        Domain::Ratio => &["0.0", "1.0"],
        Domain::Policies => &["", "compact", "delete", "compact,delete"],
        Domain::Replicas => &["", "*", "0:1,2:3"],
        Domain::TopicId => &["", "0123456789abcdef0123456789abcdef"],
        Domain::StartPosition => &["latest", "earliest", "by_duration:PT1H"],
        Domain::TopicName | Domain::Zone | Domain::Text(_) => &["", "name"],
    };
    texts.iter().map(ToString::to_string).collect()
}

fn check_type(domain: Domain, typed: impl Fn(Option<&str>) -> Option<String>) {
    assert_eq!(typed(None), typed(Some(&domain.text(None))));
    let values = Vec::from_iter(samples(domain).iter().filter_map(|text| typed(Some(text))));
    let distinct = BTreeSet::from_iter(&values);
    assert_eq!(distinct.len(), values.len(), "{values:?}");
}

#[test]
fn each_type_holds_the_domain_and_the_default_of_its_row() {
    for setting in Setting::ALL {
        check_type(setting.domain(), |stored| setting.typed(stored));
    }
    for setting in GroupSetting::ALL {
        check_type(setting.domain(), |stored| setting.typed(stored));
    }
    for setting in ClusterSetting::ALL {
        check_type(setting.domain(), |stored| setting.typed(stored));
    }
}
