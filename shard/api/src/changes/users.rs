//! The access that a change to a user takes away, beyond what the request states.

use corelog_api::changes::ConsequenceKind::Revoke;
use corelog_engine::tenant::Role;
use corelog_net::auth::user_name::is_external_subject;
use corelog_net::http::Problem;
use corelog_net::http::changes::{PasswordChange, Report, Scope};

use crate::service::Service;

pub(super) fn of_change(
    service: &Service,
    name: &str,
    role: Option<Role>,
    password: PasswordChange,
) -> Result<Report, Problem> {
    let is_caller = name == service.principal().name;
    if let PasswordChange::Restored { .. } = password {
        service.require_operator()?;
        // Another user need not exist yet.
        if !is_caller {
            return Ok(Report::default());
        }
    }
    service.users().authorize_patch(name, role)?;
    let user = service.users().describe(name)?;
    let mut texts = Vec::new();
    if let Some(role) = role.filter(|role| is_caller && *role != user.role) {
        let (from, to) = (user.role.name(), role.name());
        texts.push(format!("this changes your own role from {from} to {to}"));
    }
    let loses_login = is_caller && !user.credentials.is_empty();
    texts.extend(match password {
        PasswordChange::Removed | PasswordChange::Restored { exists: false } if loses_login => {
            Some("this removes your own password".to_owned())
        }
        PasswordChange::Restored { exists: true } if loses_login => {
            Some("this replaces your own password with that of the backup".to_owned())
        }
        PasswordChange::Kept if user.has_old_password => Some(format!(
            "user {name} already keeps an old password, which stops working, because only the current one is kept in its place"
        )),
        _ => None,
    });
    Ok(revoking(texts))
}

pub(super) fn of_deletion(service: &Service, name: &str) -> Result<Report, Problem> {
    service.users().authorize_user_change(name, None)?;
    let user = service.users().describe(name)?;
    let needs_operator = is_external_subject(name) || user.credentials.is_empty();
    let text = if name == service.principal().name {
        Some("this deletes your own user".to_owned())
    } else {
        (needs_operator && !service.is_operator())
            .then(|| format!("only an operator can create user {name} again"))
    };
    Ok(revoking(text))
}

fn revoking(texts: impl IntoIterator<Item = String>) -> Report {
    let mut report = Report::default();
    for text in texts {
        report.add(Revoke, Scope::default(), Some(1), text);
    }
    report
}
