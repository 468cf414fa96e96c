//! Changes to tenants, users and ACLs.

use alloc::vec::Vec;

use crate::metadata::{DetailedRejection, Image, MetadataRecord};
use crate::tenant::{Author, RegistryChange, ScramCredential};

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
