//! Changes to tenants, users and ACLs.

use alloc::vec::Vec;

use crate::ids::TenantId;
use crate::metadata::{Image, MetadataRecord};
use crate::rejection::DetailedRejection;
use crate::tenant::{Author, INITIAL_OPERATOR, RegistryChange, Role, ScramCredential, UserPatch};

/// Returns the record for a change to the registry.
///
/// # Errors
/// See [`Image::check_registry_change`].
pub fn change_registry(
    image: &Image,
    author: Option<Author>,
    change: RegistryChange,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    image.check_registry_change(author.as_ref(), &change)?;
    Ok(alloc::vec![MetadataRecord::RegistryChanged {
        author,
        change
    }])
}

/// Returns the record that creates the first operator, unless an operator exists.
///
/// # Errors
/// See [`Image::check_registry_change`].
pub fn ensure_initial_operator(
    image: &Image,
    credentials: &[ScramCredential],
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    if image.registry().has_operator() {
        return Ok(Vec::new());
    }
    let credentials = credentials.into();
    change_registry(
        image,
        None,
        RegistryChange::CreateInitialOperator { credentials },
    )
}

/// Returns the record that makes [`INITIAL_OPERATOR`] an operator with these credentials.
///
/// # Errors
/// See [`Image::check_registry_change`].
pub fn reset_initial_operator(
    image: &Image,
    credentials: &[ScramCredential],
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let name = INITIAL_OPERATOR.into();
    let tenant = TenantId::ZERO;
    let role = Role::Operator;
    let change = match image.registry().user(INITIAL_OPERATOR) {
        None => RegistryChange::CreateUser {
            name,
            tenant,
            role,
            credentials: credentials.into(),
            allows_external_login: true,
        },
        Some(_) => {
            let patch = UserPatch {
                role: Some(role),
                set_credentials: credentials.into(),
                ..UserPatch::default()
            };
            RegistryChange::AlterUser {
                name,
                tenant,
                patch,
            }
        }
    };
    change_registry(image, None, change)
}
