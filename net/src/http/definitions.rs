//! The definitions of topics, groups and users, and the text form of a password hash (RFC 5803).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corelog_api::definitions as api;
use corelog_api::groups::GroupSettingsResponse;
use corelog_engine::tenant::{ScramCredential, ScramMechanism, User};

use super::{HttpResponse, Listed, Page};

/// Why [`parse_hash`] fails. It does not quote the text, which may be a secret.
pub const HASH_FORMAT: &str = "a password hash must have the form MECHANISM$ITERATIONS:SALT$STORED_KEY:SERVER_KEY, \
    as `corelog export --password-hashes` writes it";

/// The text form of a credential.
pub fn format_hash(credential: &ScramCredential) -> String {
    format!(
        "{}${}:{}${}:{}",
        credential.mechanism.name(),
        credential.iterations,
        STANDARD.encode(&credential.salt),
        STANDARD.encode(&credential.stored_key),
        STANDARD.encode(&credential.server_key)
    )
}

/// The inverse of [`format_hash`]. The registry checks the lengths and the iteration count.
pub fn parse_hash(text: &str) -> Option<ScramCredential> {
    let (mechanism, rest) = text.split_once('$')?;
    let (parameters, keys) = rest.split_once('$')?;
    let (iterations, salt) = parameters.split_once(':')?;
    let (stored_key, server_key) = keys.split_once(':')?;
    let mut mechanisms = [ScramMechanism::Sha256, ScramMechanism::Sha512].into_iter();
    Some(ScramCredential {
        mechanism: mechanisms.find(|known| known.name() == mechanism)?,
        iterations: iterations.parse().ok()?,
        salt: STANDARD.decode(salt).ok()?,
        stored_key: STANDARD.decode(stored_key).ok()?,
        server_key: STANDARD.decode(server_key).ok()?,
    })
}

/// Returns 200 with a page of topics.
pub fn topic_definitions_response(listed: Listed<api::TopicDefinition>) -> HttpResponse {
    let list = api::TopicDefinitionList {
        next_page_token: listed.next_token(|topic| &topic.name),
        topics: listed.entries,
    };
    HttpResponse::json(200, &list)
}

/// Returns 200 with a page of groups.
pub fn group_definitions_response(listed: Listed<GroupSettingsResponse>) -> HttpResponse {
    let list = api::GroupDefinitionList {
        next_page_token: listed.next_token(|group| &group.group),
        groups: listed.entries,
    };
    HttpResponse::json(200, &list)
}

/// Returns 200 with one page of `users`, which are ordered by name.
pub fn password_hashes_response(users: Vec<(String, User)>, page: &Page) -> HttpResponse {
    let listed = Listed::select(users, page, |(name, _)| name);
    let view = |(name, user): (String, User)| api::PasswordHashes {
        user: name,
        password_hashes: user.credentials.iter().map(format_hash).collect(),
        external_login: user.allows_external_login,
    };
    let list = api::PasswordHashList {
        next_page_token: listed.next_token(|(name, _)| name),
        users: listed.entries.into_iter().map(view).collect(),
    };
    HttpResponse::json(200, &list)
}
