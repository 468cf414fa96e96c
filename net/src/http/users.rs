//! User operations. The request types contain passwords and therefore do not implement `Debug`.

use corelog_engine::tenant::{Principal, Role, UserDescription};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use super::body::{Field, json_enum};
#[cfg(test)]
use super::openapi::schema;
use super::{HttpResponse, Page};

json_enum!(RoleName: Role { User, Admin, Operator, Monitor });

/// The body of `POST /v1/users`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = CreateUserRequest))]
#[serde(deny_unknown_fields)]
pub struct CreateUserBody<'a> {
    /// The user name, which is unique in the cluster.
    #[cfg_attr(test, schema(value_type = schema::UserName))]
    pub name: String,
    /// The tenant. The default is that of the caller.
    pub tenant: Option<String>,
    /// The role. The default is user.
    pub role: Option<RoleName>,
    /// Without a password, the user needs a token or a client certificate.
    #[serde(default, borrow, deserialize_with = "password")]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    pub password: Field<'a>,
}

/// The body of `PATCH /v1/users/{user}`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = ChangeUserRequest))]
#[serde(deny_unknown_fields)]
pub struct ChangeUserBody<'a> {
    /// The new role.
    pub role: Option<RoleName>,
    /// The new password. Null removes the password.
    #[serde(default, borrow, deserialize_with = "password")]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    pub password: Field<'a>,
}

/// Replaces serde's error, which would quote a password that is written as a number.
fn password<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Field<'de>, D::Error> {
    Field::deserialize(deserializer)
        .map_err(|_| D::Error::custom("password must be a string or null"))
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = User))]
pub(super) struct UserView {
    name: String,
    tenant: String,
    role: RoleName,
    /// The SCRAM mechanisms for which the user has a password.
    mechanisms: Vec<&'static str>,
}

impl UserView {
    fn new(user: UserDescription) -> Self {
        Self {
            name: user.name,
            tenant: user.tenant,
            role: user.role.into(),
            mechanisms: user
                .credentials
                .iter()
                .map(|credential| credential.0.name())
                .collect(),
        }
    }
}

/// Returns a user with the given status.
pub fn user_response(status: u16, user: UserDescription) -> HttpResponse {
    HttpResponse::json(status, &UserView::new(user))
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct UserList {
    users: Vec<UserView>,
    #[cfg_attr(test, schema(required))]
    next_page_token: Option<String>,
}

/// Returns 200 with one page of `users`, which are ordered by name.
pub fn list_users_response(mut users: Vec<UserDescription>, page: &Page) -> HttpResponse {
    let next_page_token = page.select(&mut users, |user| &user.name);
    let users = users.into_iter().map(UserView::new).collect();
    HttpResponse::json(
        200,
        &UserList {
            users,
            next_page_token,
        },
    )
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Identity<'a> {
    user: &'a str,
    tenant: &'a str,
    role: RoleName,
    /// False for a client without credentials.
    authenticated: bool,
}

/// Returns 200 with the caller's identity.
pub fn whoami_response(principal: &Principal, role: Role) -> HttpResponse {
    let identity = Identity {
        user: &principal.name,
        tenant: &principal.tenant,
        role: role.into(),
        authenticated: principal.version.is_some(),
    };
    HttpResponse::json(200, &identity)
}
