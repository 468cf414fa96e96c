//! User operations.

use corelog_api::users as api;
use corelog_engine::tenant::{Principal, Role, Rotation, UserDescription};

use super::enums::{ToApi, ToEngine};
use super::{HttpResponse, Listed, Page};

pub use corelog_api::users::{ChangeUserRequest, CreateUserRequest, PermissionQuery, Permissions};

fn user_view(user: UserDescription) -> api::User {
    api::User {
        name: user.name,
        tenant: user.tenant,
        role: user.role.to_api(),
        mechanisms: user
            .credentials
            .iter()
            .map(|(mechanism, _)| mechanism.name().to_owned())
            .collect(),
        has_old_password: user.has_old_password,
    }
}

impl ToEngine for api::OldPassword {
    type Engine = Rotation;

    fn to_engine(self) -> Rotation {
        match self {
            Self::Keep => Rotation::KeepOld,
            Self::Drop => Rotation::DropOld,
        }
    }
}

/// Returns a user with the given status.
pub fn user_response(status: u16, user: UserDescription) -> HttpResponse {
    HttpResponse::json(status, &user_view(user))
}

/// Returns 200 with one page of `users`, which are ordered by name.
pub fn list_users_response(users: Vec<UserDescription>, page: &Page) -> HttpResponse {
    let listed = Listed::select(users, page, |user| &user.name);
    let list = api::UserList {
        next_page_token: listed.next_token(|user| &user.name),
        users: listed.entries.into_iter().map(user_view).collect(),
    };
    HttpResponse::json(200, &list)
}

/// Returns 200 with the caller's identity.
pub fn whoami_response(principal: &Principal, role: Role) -> HttpResponse {
    let identity = api::Identity {
        user: principal.name.clone(),
        tenant: principal.tenant.clone(),
        role: role.to_api(),
        authenticated: principal.version.is_some(),
    };
    HttpResponse::json(200, &identity)
}
