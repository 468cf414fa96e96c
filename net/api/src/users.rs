//! Users. The request types contain passwords and therefore do not implement `Debug`.

use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};

use crate::field::Field;
use crate::listing::listing;
use crate::open::Open;
use crate::parameter::Query;
#[cfg(feature = "openapi")]
use crate::schema;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Role {
    User,
    Admin,
    Operator,
    Monitor,
}

/// The body of `POST /v1/users`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateUserRequest<'a> {
    /// The user name, which is unique in the cluster.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::UserName))]
    pub name: String,
    /// The tenant. The default is that of the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The role. The default is user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The password. Only an operator may omit it, for a user who logs in with a token or a client certificate.
    #[serde(
        default,
        borrow,
        deserialize_with = "password",
        skip_serializing_if = "Field::is_absent"
    )]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub password: Field<'a>,
}

/// What happens to the previous password. `keep` lets it log in beside the new one, and `drop` revokes a kept one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum OldPassword {
    Keep,
    Drop,
}

/// The body of `PATCH /v1/users/{user}`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeUserRequest<'a> {
    /// The new role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The new password. Null removes the password, and the current password changes nothing.
    #[serde(
        default,
        borrow,
        deserialize_with = "password",
        skip_serializing_if = "Field::is_absent"
    )]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub password: Field<'a>,
    /// Without this, a new password revokes all earlier ones at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_password: Option<OldPassword>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct User {
    pub name: String,
    pub tenant: String,
    #[cfg_attr(feature = "openapi", schema(value_type = Role))]
    pub role: Open<Role>,
    /// The SCRAM mechanisms for which the user has a password.
    pub mechanisms: Vec<String>,
    /// Whether the previous password is kept for a rotation.
    #[serde(default)]
    pub has_old_password: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UserList {
    pub users: Vec<User>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Identity {
    pub user: String,
    pub tenant: String,
    #[cfg_attr(feature = "openapi", schema(value_type = Role))]
    pub role: Open<Role>,
    /// False for a client without credentials.
    pub authenticated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct PermissionQuery {
    /// Also lists the operations on this topic, which need not exist.
    pub topic: Option<String>,
    /// Also lists the operations on this group, which need not exist.
    pub group: Option<String>,
}

impl Query for PermissionQuery {}

/// The operations that the caller's role and ACLs allow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Permissions {
    /// Any of `describe_cluster`, `alter_cluster` and `alter_tenants`.
    pub cluster: Vec<String>,
    /// On the caller's tenant: `describe`, `describe_acls`, `alter_acls`, `describe_users`, `alter_users`, and
    /// `create_topics` if at least one name is allowed.
    pub tenant: Vec<String>,
    /// The ACL operations on the requested topic.
    pub topic: Vec<String>,
    /// The ACL operations on the requested group.
    pub group: Vec<String>,
}

/// Replaces serde's error, which would quote a password that is written as a number.
fn password<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Field<'de>, D::Error> {
    Field::deserialize(deserializer)
        .map_err(|_| D::Error::custom("password must be a string or null"))
}

listing!(UserList, users: User, next_page_token);
