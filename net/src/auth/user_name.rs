//! The user names that only an operator can create.

use corelog_engine::tenant::check_name;

/// Whether `name` has the form of a distinguished name, a URI or a service account, so that a tenant could block another's
/// client by taking it. A name that is also a plain one, such as `CN=app`, is free for all.
#[must_use]
pub fn is_external_subject(name: &str) -> bool {
    name.contains([':', '/', '=']) && check_name("user", name, "._-@+|=").is_err()
}
