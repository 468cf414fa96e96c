//! The handlers of all operations in one namespace.
//!
//! A handler is an `async fn` with the name of its operation in `corelog_api::operations`. It takes the context, and a
//! reference to each parameter of the declaration.

use corelog_net::http::{HttpResponse, Problem, openapi_response, options_response};

pub(super) use super::cluster::*;
pub(super) use super::config::*;
use super::context::RequestContext;
pub(super) use super::dead_letters::*;
pub(super) use super::drives::*;
pub(super) use super::fetch::*;
pub(super) use super::group_fetch::*;
pub(super) use super::groups::*;
pub(super) use super::health::*;
pub(super) use super::messages::*;
pub(super) use super::metrics::*;
pub(super) use super::offsets::*;
pub(super) use super::payloads::*;
pub(super) use super::performance::*;
pub(super) use super::producers::*;
pub(super) use super::publish::*;
pub(super) use super::schemas::*;
pub(super) use super::search::*;
pub(super) use super::share::*;
pub(super) use super::store::*;
pub(super) use super::tenants::*;
pub(super) use super::topics::*;
pub(super) use super::trace::*;
pub(super) use super::transactions::*;
pub(super) use super::users::*;

pub(super) async fn get_openapi(_: &RequestContext) -> Result<HttpResponse, Problem> {
    Ok(openapi_response())
}

pub(super) async fn options(
    _: &RequestContext,
    allow: &'static str,
) -> Result<HttpResponse, Problem> {
    Ok(options_response(allow))
}
