//! Administration of users. Except for operators, a user of another tenant acts as unknown.

use corelog_engine::ids::TenantId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::limits::USER_NAME_BYTES_MAX;
use corelog_engine::tenant::{
    Action, RegistryChange, Role, Rotation, ScramCredential, ScramMechanism, TenantAccess, User,
    UserDescription, UserPatch,
};
use corelog_net::auth::user_name::is_external_subject;

use crate::password_hashing::{Salts, hash_password, is_derived_by_broker};
use crate::service::Service;

/// The variants of a change to a user that depend on the user's current state.
#[derive(Clone, Copy, PartialEq)]
enum PatchMode {
    Plain,
    /// A change from Kafka's API, which names single mechanisms and creates a missing user.
    Kafka,
    DeleteAllCredentials,
}

/// Users and their credentials.
#[derive(Clone, Copy)]
pub struct Users<'a> {
    service: &'a Service,
}

impl Service {
    /// Users and their credentials.
    pub fn users(&self) -> Users<'_> {
        Users { service: self }
    }
}

impl Users<'_> {
    /// The users that the principal can see, ordered by name.
    pub fn list(self) -> Result<Vec<UserDescription>, DetailedRejection> {
        self.list_after("", usize::MAX)
    }

    /// Like [`Self::list`], for the first `count` users whose names follow `after`.
    pub fn list_after(
        self,
        after: &str,
        count: usize,
    ) -> Result<Vec<UserDescription>, DetailedRejection> {
        self.service
            .authorize_tenant(TenantAccess::DescribeUsers, None)?;
        Ok(self.service.with_registry(|registry| {
            let users: &mut dyn Iterator<Item = (&str, &User)> = match self.user_scope() {
                Some(tenant) => &mut registry.users_of(tenant),
                None => &mut registry.users(),
            };
            let page = users.skip_while(|(name, _)| *name <= after).take(count);
            page.map(|(name, user)| registry.describe_user(name, user))
                .collect()
        }))
    }

    /// Describes a user. Every user may describe itself.
    pub fn describe(self, name: &str) -> Result<UserDescription, DetailedRejection> {
        self.service
            .authorize(if name == self.service.principal().name {
                Action::DescribeBrokers
            } else {
                Action::Tenant(
                    TenantAccess::DescribeUsers,
                    &self.service.principal().tenant,
                )
            })?;
        self.service.with_registry(|registry| {
            let user = registry.require_user(name, self.user_scope())?;
            Ok(registry.describe_user(name, user))
        })
    }

    /// Hashes a password for the named user, if the principal may set it. The user's current password
    /// yields its current credentials, with which [`Self::alter`] changes nothing.
    pub async fn hash_password(
        self,
        name: &str,
        password: &str,
        rotation: Option<Rotation>,
    ) -> Result<Vec<ScramCredential>, DetailedRejection> {
        self.authorize_patch(name, None)?;
        let current = self.service.with_registry(|registry| {
            let user = registry.require_user(name, self.user_scope());
            user.map(|user| user.credentials.clone())
                .unwrap_or_default()
        });
        let salts = match rotation {
            Some(Rotation::KeepOld) => Salts::Current,
            Some(Rotation::DropOld) | None => Salts::New,
        };
        hash_password(password.into(), current, salts).await
    }

    /// Creates a user in `tenant`, or in the principal's tenant. Only an operator may omit the credentials.
    pub async fn create(
        self,
        name: &str,
        tenant: Option<&str>,
        role: Role,
        credentials: Vec<ScramCredential>,
    ) -> Result<(), DetailedRejection> {
        let tenant = self
            .service
            .authorize_tenant(TenantAccess::AlterUsers, tenant)?;
        self.authorize_user_change(name, Some(role))?;
        let resource = format!("{} tenant={tenant:.128}", describe_user(name))
            + &format!(" role={role:?}").to_lowercase();
        let allows_external_login = self.service.is_operator();
        check_new_name(name, allows_external_login)?;
        if credentials.is_empty() && !allows_external_login {
            let detail = format!(
                "user {name:.255} needs a password, because a token or a client certificate can log in only as a user \
                 that an operator has created; set a password, or ask an operator to create the user"
            );
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        }
        let name = name.to_owned();
        let committed = self.service.change_registry(false, move |registry| {
            Ok(RegistryChange::CreateUser {
                name: name.clone(),
                tenant: registry.require_tenant(&tenant)?.id,
                role,
                credentials: credentials.clone(),
                allows_external_login,
            })
        });
        self.service
            .audited("create_user", resource, committed)
            .await
            .map(drop)
    }

    /// Changes a user's role or credentials. Replacing or deleting a credential ends the user's sessions, unless
    /// the patch keeps the old password. A credential that the user has already is not replaced.
    pub async fn alter(self, name: &str, patch: UserPatch) -> Result<(), DetailedRejection> {
        self.patch_user(name, patch, PatchMode::Plain).await
    }

    /// Like [`Self::alter`], but always replaces, and creates an unknown user in the principal's tenant (KIP-554).
    /// A password that the patch revokes for one mechanism is revoked for the other too.
    pub async fn upsert(self, name: &str, patch: UserPatch) -> Result<(), DetailedRejection> {
        self.patch_user(name, patch, PatchMode::Kafka).await
    }

    /// Deletes all of a user's credentials, and sets its role in the same change if one is given.
    pub async fn delete_password(
        self,
        name: &str,
        role: Option<Role>,
    ) -> Result<(), DetailedRejection> {
        let patch = UserPatch {
            role,
            ..UserPatch::default()
        };
        self.patch_user(name, patch, PatchMode::DeleteAllCredentials)
            .await
    }

    /// Deletes a user and its ACLs.
    pub async fn delete(self, name: &str) -> Result<(), DetailedRejection> {
        self.authorize_user_change(name, None)?;
        let resource = describe_user(name);
        let name = name.to_owned();
        let scope = self.user_scope();
        let committed = self.service.change_registry(false, move |registry| {
            Ok(RegistryChange::DeleteUser {
                tenant: registry.require_user(&name, scope)?.tenant,
                name: name.clone(),
            })
        });
        self.service
            .audited("delete_user", resource, committed)
            .await
            .map(drop)
    }

    async fn patch_user(
        self,
        name: &str,
        patch: UserPatch,
        mode: PatchMode,
    ) -> Result<(), DetailedRejection> {
        self.authorize_patch(name, patch.role)?;
        let resource = describe_patch(name, &patch, mode);
        let name = name.to_owned();
        let scope = self.user_scope();
        let own_tenant = self.service.principal().tenant_id;
        let allows_external_login = self.service.is_operator();
        let creates = mode == PatchMode::Kafka && patch.delete_credentials.is_empty();
        let committed = self.service.change_registry(false, move |registry| {
            let name = name.clone();
            let mut patch = patch.clone();
            match registry.require_user(&name, scope) {
                Ok(user) => {
                    if mode == PatchMode::Plain {
                        patch
                            .set_credentials
                            .retain(|new| !user.credentials.contains(new));
                    }
                    if mode == PatchMode::Kafka {
                        let remnant = remnant_of_revoked_password(user, &patch);
                        patch.delete_credentials.extend(remnant);
                    }
                    // Dropping nothing also works before the feature level that has old passwords.
                    patch
                        .rotation
                        .take_if(|step| *step == Rotation::DropOld && user.old_password.is_none());
                    if mode == PatchMode::DeleteAllCredentials {
                        patch.delete_credentials = user
                            .credentials
                            .iter()
                            .map(|credential| credential.mechanism)
                            .collect();
                    }
                    Ok(RegistryChange::AlterUser {
                        name,
                        tenant: user.tenant,
                        patch,
                    })
                }
                Err(_) if creates => {
                    check_new_name(&name, allows_external_login)?;
                    Ok(RegistryChange::CreateUser {
                        name,
                        tenant: own_tenant,
                        role: patch.role.unwrap_or(Role::User),
                        credentials: patch.set_credentials,
                        allows_external_login,
                    })
                }
                Err(error) => Err(error),
            }
        });
        self.service
            .audited("alter_user", resource, committed)
            .await
            .map(drop)
    }

    /// Like [`Self::authorize_user_change`], but a user who has a password may change it.
    pub fn authorize_patch(self, name: &str, role: Option<Role>) -> Result<(), DetailedRejection> {
        let principal = self.service.principal();
        let password_version = self.service.with_registry(|registry| {
            let user = registry.user(name)?;
            (!user.credentials.is_empty()).then_some(user.version)
        });
        if name != principal.name || role.is_some() || password_version.is_none() {
            return Ok(self.authorize_user_change(name, role)?);
        }
        if principal.version == password_version {
            return Ok(self.service.authorize(Action::DescribeBrokers)?);
        }
        // Whoever has only the kept password could otherwise revoke the one that replaces it.
        self.authorize_user_change(name, role).map_err(|rejection| {
            if !matches!(rejection, Rejection::ClusterAuthorizationFailed(_)) {
                return rejection.into();
            }
            let detail = format!(
                "a session of an old password cannot change the credentials of user {name}; log in with the \
                 current password"
            );
            DetailedRejection::new(rejection, detail)
        })
    }

    /// Only an operator may change a user who is or becomes an operator or a monitor.
    pub fn authorize_user_change(self, name: &str, role: Option<Role>) -> Result<(), Rejection> {
        self.service
            .authorize_tenant(TenantAccess::AlterUsers, None)?;
        let current = self.service.with_registry(|registry| {
            Some(registry.require_user(name, self.user_scope()).ok()?.role)
        });
        if [current, role]
            .into_iter()
            .flatten()
            .any(Role::is_cluster_wide)
        {
            self.service.authorize(Action::AlterTenants)?;
        }
        Ok(())
    }

    /// The tenant whose users the principal can see, or `None` for all tenants.
    fn user_scope(self) -> Option<TenantId> {
        (!self.service.is_operator()).then_some(self.service.principal().tenant_id)
    }
}

/// The mechanism with which a password would still log in, although `patch` revokes it for the other one.
///
/// The broker cannot compare the passwords of two mechanisms. A replacement therefore always removes the other credential, and
/// an addition never does, so that a tool can set both in two requests. A deletion removes the other one only if the broker has
/// derived both, so that a user can still move from one mechanism to the other.
fn remnant_of_revoked_password(user: &User, patch: &UserPatch) -> Option<ScramMechanism> {
    let revokes = match (&patch.set_credentials[..], &patch.delete_credentials[..]) {
        ([new], []) => user.credential(new.mechanism)? != new,
        ([], [deleted]) => {
            user.credential(*deleted).is_some() && user.credentials.iter().all(is_derived_by_broker)
        }
        _ => false,
    };
    let mut stored = user
        .credentials
        .iter()
        .map(|credential| credential.mechanism);
    stored.find(|stored| revokes && patch.mechanisms().all(|named| named != *stored))
}

fn check_new_name(name: &str, is_operator: bool) -> Result<(), DetailedRejection> {
    if is_operator || !is_external_subject(name) {
        return Ok(());
    }
    let detail = format!(
        "the name {name:.255} has the form of the subject of a token or a certificate; an operator must create this user"
    );
    Err(DetailedRejection::new(Rejection::InvalidRequest, detail))
}

/// The user, for the audit log. A name with spaces is quoted, so that it cannot imitate the fields after it.
fn describe_user(name: &str) -> String {
    let name = &name[..name.floor_char_boundary(USER_NAME_BYTES_MAX)];
    if name.contains([' ', '"']) {
        format!("user {name:?}")
    } else {
        format!("user {name}")
    }
}

/// The user and its changes without secrets, for the audit log.
fn describe_patch(name: &str, patch: &UserPatch, mode: PatchMode) -> String {
    let mut text = describe_user(name);
    text.extend(
        patch
            .role
            .map(|role| format!(" role={role:?}").to_lowercase()),
    );
    text.extend(
        patch
            .set_credentials
            .iter()
            .map(|credential| format!(" set={}", credential.mechanism.name())),
    );
    text.extend(
        patch
            .delete_credentials
            .iter()
            .map(|mechanism| format!(" delete={}", mechanism.name())),
    );
    text.extend(patch.rotation.map(|step| match step {
        Rotation::KeepOld => " old_password=keep",
        Rotation::DropOld => " old_password=drop",
    }));
    text.extend((mode == PatchMode::DeleteAllCredentials).then_some(" delete=all"));
    text
}
