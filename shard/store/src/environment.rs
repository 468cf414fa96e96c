//! Combines the environment variables of a provider with the options of the store.
//!
//! Invariant: no variable overrides an option. `object_store` has several keys for some choices, such as the endpoint, and
//! ranks them whatever their source. The variables that contradict an option are therefore left out.

use std::str::FromStr;

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

use crate::options::{Entries, is_true};

/// Keys that are used together. `KEY=VALUE` stands for that value only, and `KEY=true` for every spelling of true.
type Alternative = &'static [&'static str];

/// The configuration keys of a provider.
pub(crate) trait Key: FromStr<Err = object_store::Error> + PartialEq {
    /// The alternatives of each choice.
    const CHOICES: &'static [&'static [Alternative]];

    /// The options that set the endpoint, in order of precedence.
    const ENDPOINTS: &'static [&'static str];

    /// Whether this variable belongs to a value that `option` replaces.
    fn depends_on(&self, _option: &Self) -> bool {
        false
    }
}

impl Key for AmazonS3ConfigKey {
    const CHOICES: &'static [&'static [Alternative]] = &[
        &[&["endpoint"], &["aws_endpoint_url_s3"]],
        &[&["region"], &["default_region"]],
        &[
            &["access_key_id", "secret_access_key", "session_token"],
            &["web_identity_token_file", "role_arn"],
            &["container_credentials_relative_uri"],
            &[
                "container_credentials_full_uri",
                "container_authorization_token_file",
            ],
            &["metadata_endpoint"],
            &["skip_signature=true"],
        ],
    ];
    const ENDPOINTS: &'static [&'static str] = &["aws_endpoint_url_s3", "endpoint"];

    /// A session token is valid only with the key that it was issued for.
    fn depends_on(&self, option: &Self) -> bool {
        (self, option) == (&Self::Token, &Self::SecretAccessKey)
    }
}

impl Key for GoogleConfigKey {
    const CHOICES: &'static [&'static [Alternative]] = &[&[
        &["service_account"],
        &["service_account_key"],
        &["application_credentials"],
        &["bearer_token"],
        &["skip_signature=true"],
    ]];
    const ENDPOINTS: &'static [&'static str] = &["base_url"];
}

impl Key for AzureConfigKey {
    const CHOICES: &'static [&'static [Alternative]] = &[
        &[
            &["endpoint"],
            &["use_emulator=true"],
            &["use_fabric_endpoint=true"],
        ],
        &[
            &["credential_type=bearer_token", "token"],
            &["credential_type=access_key", "access_key"],
            &["credential_type=sas_token", "sas_key"],
            &["credential_type=azure_cli", "use_azure_cli=true"],
            &[
                "credential_type=workload_identity",
                "client_id",
                "federated_token_file",
            ],
            &[
                "credential_type=client_secret",
                "client_id",
                "client_secret",
            ],
            &[
                "credential_type=managed_identity",
                "client_id",
                "object_id",
                "msi_resource_id",
                "msi_endpoint",
            ],
            &[
                "fabric_token_service_url",
                "fabric_workload_host",
                "fabric_session_token",
                "fabric_cluster_identifier",
            ],
            &["skip_signature=true"],
        ],
    ];
    const ENDPOINTS: &'static [&'static str] = &["endpoint"];
}

/// The entries that apply to a store. A later one overrides an earlier one with the same key.
pub(crate) struct Configuration<'a, K>(pub Vec<(K, &'a str)>);

impl<'a, K: Key> Configuration<'a, K> {
    /// Unknown variables are ignored, because other programs share them. An unknown option is an error.
    pub fn new(variables: &'a Entries, options: &'a Entries) -> object_store::Result<Self> {
        let parse =
            |(key, value): &'a (String, String)| key.parse::<K>().map(|key| (key, value.as_str()));
        let options = options.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let mut entries = Vec::from_iter(variables.iter().flat_map(parse));
        entries.retain(|variable| !is_displaced(variable, &options));
        entries.extend(options);
        Ok(Self(entries))
    }

    /// The value of the option `name`.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let wanted: K = name.parse().ok()?;
        let (_, value) = self.0.iter().rfind(|(key, _)| *key == wanted)?;
        Some(value)
    }

    /// The endpoint, unless the provider's default applies.
    pub fn endpoint(&self) -> Option<&'a str> {
        K::ENDPOINTS.iter().find_map(|name| self.get(name))
    }
}

fn is_displaced<K: Key>(variable: &(K, &str), options: &[(K, &str)]) -> bool {
    let contradicts = |choice: &&[Alternative]| {
        let concerns = |entry: &(K, &str)| choice.iter().any(|keys| contains(keys, entry));
        let suits_options = |keys: &Alternative| {
            let mut chosen = options.iter().filter(|option| concerns(option));
            contains(keys, variable) && chosen.all(|option| contains(keys, option))
        };
        concerns(variable) && !choice.iter().any(suits_options)
    };
    K::CHOICES.iter().any(contradicts) || options.iter().any(|(key, _)| variable.0.depends_on(key))
}

fn contains<K: Key>(alternative: Alternative, (key, value): &(K, &str)) -> bool {
    alternative.iter().any(|member| {
        let (name, has_value) = match member.split_once('=') {
            None => (*member, true),
            Some((name, "true")) => (name, is_true(value)),
            Some((name, expected)) => (name, *value == expected),
        };
        has_value && name.parse::<K>().is_ok_and(|named| named == *key)
    })
}

/// Returns the environment variables of the provider, with lowercase names.
pub(crate) fn variables(scheme: &str) -> Entries {
    let prefix = match scheme {
        "s3" => "AWS_",
        "gs" => "GOOGLE_",
        "az" => "AZURE_",
        _ => return Entries::new(),
    };
    let is_relevant = |key: &str| key.starts_with(prefix) || key == "IDENTITY_ENDPOINT";
    std::env::vars_os()
        .filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(key, _)| is_relevant(key))
        .map(|(key, value)| (key.to_ascii_lowercase(), value))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks whether each variable applies beside its options.
    fn assert_kept<K: Key>(cases: &[(&str, &str, bool)]) {
        let members = K::CHOICES.iter().copied().flatten().copied().flatten();
        for member in members.chain(K::ENDPOINTS) {
            let name = member.split('=').next().unwrap();
            assert!(name.parse::<K>().is_ok(), "{name} is unknown");
        }
        let entries = |text: &str| -> Entries {
            let pairs = text.split(' ').map(|item| item.split_once('='));
            let pairs = pairs.map(|pair| pair.unwrap());
            pairs
                .map(|(key, value)| (key.into(), value.into()))
                .collect()
        };
        for (variable, options, is_kept) in cases {
            let (variables, entries) = (entries(variable), entries(options));
            let configuration = Configuration::<K>::new(&variables, &entries).unwrap();
            let applied = configuration.get(&variables[0].0);
            assert_eq!(applied.is_some(), *is_kept, "{variable} with {options}");
        }
    }

    #[test]
    fn s3_variables_complete_options_and_never_override_them() {
        assert_kept::<AmazonS3ConfigKey>(&[
            ("aws_endpoint_url_s3=v", "endpoint=o", false),
            ("aws_endpoint_url_s3=v", "region=o", true),
            ("aws_region=v", "default_region=o", false),
            ("aws_access_key_id=v", "role_arn=o", false),
            ("aws_web_identity_token_file=v", "role_arn=o", true),
            ("aws_role_arn=v", "metadata_endpoint=o", false),
            ("aws_secret_access_key=v", "access_key_id=o", true),
            ("aws_session_token=v", "secret_access_key=o", false),
            ("aws_skip_signature=1", "access_key_id=o", false),
            ("aws_access_key_id=v", "skip_signature=false", true),
        ]);
    }

    #[test]
    fn google_variables_complete_options_and_never_override_them() {
        assert_kept::<GoogleConfigKey>(&[
            ("google_service_account=v", "service_account_key=o", false),
            ("google_bearer_token=v", "application_credentials=o", false),
            ("google_application_credentials=v", "base_url=o", true),
        ]);
    }

    #[test]
    fn azure_variables_complete_options_and_never_override_them() {
        assert_kept::<AzureConfigKey>(&[
            ("azure_storage_use_emulator=true", "endpoint=o", false),
            ("azure_storage_account_key=v", "sas_token=o", false),
            ("azure_credential_type=azure_cli", "access_key=o", false),
            ("azure_client_secret=v", "client_id=o tenant_id=o", true),
            (
                "azure_federated_token_file=v",
                "client_id=o client_secret=o",
                false,
            ),
        ]);
    }
}
