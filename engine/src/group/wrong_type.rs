//! The error for a request to a group of another type.

use alloc::format;

use crate::metadata::GroupType;
use crate::rejection::{DetailedRejection, Rejection};

/// A [`Rejection::WrongGroupType`] that names the `actual` type of `group`, and the command that hands its position to a group of
/// the other type.
pub fn wrong_group_type(group: &str, actual: GroupType) -> DetailedRejection {
    let (actual, needed, flag) = match actual {
        GroupType::Share => ("share", "consumer", ""),
        GroupType::Classic | GroupType::Consumer => ("consumer", "share", " --share"),
    };
    let detail = format!(
        "group {group} is a {actual} group, but the request needs a {needed} group; use another group id, which continues from \
         its position after `corelog group reset NEW_GROUP{flag} --topic TOPIC --to-group {group}`"
    );
    DetailedRejection::new(Rejection::WrongGroupType, detail)
}
