//! The handlers of all operations in one namespace.
//!
//! A handler is an `async fn` with the name of its operation in `corelog_api::operations`. It takes the context, and a
//! reference to each parameter of the declaration.

use corelog_net::http::{HttpResponse, Problem, openapi_response, options_response};

pub(super) use crate::changes::http::*;
pub(super) use crate::cluster::http::config::*;
pub(super) use crate::cluster::http::drives::*;
pub(super) use crate::cluster::http::health::*;
pub(super) use crate::cluster::http::performance::*;
pub(super) use crate::cluster::http::*;
pub(super) use crate::dead_letters::http::*;
pub(super) use crate::definitions::http::*;
pub(super) use crate::fetch::http::messages::*;
pub(super) use crate::fetch::http::search::*;
pub(super) use crate::fetch::http::*;
pub(super) use crate::groups::http::fetch::*;
pub(super) use crate::groups::http::offsets::*;
pub(super) use crate::groups::http::*;
use crate::http::context::RequestContext;
pub(super) use crate::metrics::attention::*;
pub(super) use crate::metrics::upgrade::*;
pub(super) use crate::metrics::*;
pub(super) use crate::payloads::http::*;
pub(super) use crate::produce::http::producers::*;
pub(super) use crate::produce::http::*;
pub(super) use crate::share::http::*;
pub(super) use crate::store::http::*;
pub(super) use crate::tenants::http::users::*;
pub(super) use crate::tenants::http::*;
pub(super) use crate::topics::http::schemas::*;
pub(super) use crate::topics::http::*;
pub(super) use crate::trace::http::*;
pub(super) use crate::transactions::http::*;

pub(super) async fn get_openapi(_: &RequestContext) -> Result<HttpResponse, Problem> {
    Ok(openapi_response())
}

pub(super) async fn options(
    _: &RequestContext,
    allow: &'static str,
) -> Result<HttpResponse, Problem> {
    Ok(options_response(allow))
}
