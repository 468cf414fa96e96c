//! Request routing by method, path and query.
//!
//! The path is split at literal `/` characters before percent-decoding, so a group name can contain
//! `/` as `%2F`, and `messages%3Apublish` is equivalent to `messages:publish`. Topic and group
//! names are validated by the engine.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use corelog_api::{InvalidTarget, ROUTES, Route, RouteSpec, Target, percent_decode_strict};

use super::head::uri_too_long;
use super::limits::{PATH_BYTES_MAX, QUERY_BYTES_MAX};
use super::problem::{HttpError, Problem};

/// The routes that share a path.
struct Resource {
    routes: Vec<&'static RouteSpec>,
    /// The value of the `allow` header.
    allow: String,
}

static ROUTER: LazyLock<matchit::Router<Resource>> = LazyLock::new(|| {
    let mut paths: BTreeMap<&str, Vec<&RouteSpec>> = BTreeMap::new();
    for route in ROUTES {
        paths.entry(route.path).or_default().push(route);
    }
    let mut router = matchit::Router::new();
    for (path, routes) in paths {
        let mut methods: BTreeSet<&str> = routes.iter().map(|route| route.method).collect();
        methods.insert("OPTIONS");
        if methods.contains("GET") {
            methods.insert("HEAD");
        }
        let allow = Vec::from_iter(methods).join(", ");
        let inserted = router.insert(path, Resource { routes, allow });
        assert_eq!(inserted, Ok(()), "invalid route {path}");
    }
    router
});

/// Resolves a request to its route. `HEAD` is routed as `GET`, and the connection omits the
/// response body.
///
/// # Errors
///
/// 404 for an unknown path; 405 with `allow` for an unsupported method; 414 if the path or query is
/// too long; 400 for invalid percent-encoding, an invalid number or a long name in the path, or an
/// unknown query parameter.
pub fn route(method: &str, path: &str, query: Option<&str>) -> Result<Route, Problem> {
    let query = query.unwrap_or_default();
    if path.len() > PATH_BYTES_MAX || query.len() > QUERY_BYTES_MAX {
        return Err(uri_too_long());
    }
    let path = canonical_path(path)?;
    let matched = ROUTER.at(&path).map_err(|_| not_found())?;
    let Resource { routes, allow } = matched.value;
    let method = match method {
        "OPTIONS" => return Ok(Route::Options { allow }),
        "HEAD" => "GET",
        method => method,
    };
    let spec = routes.iter().find(|route| route.method == method);
    let spec = spec.ok_or_else(|| method_not_allowed(allow))?;
    let segments = &|name: &str| matched.params.get(name);
    let mut target = Target { segments, query };
    let route = (spec.parse)(&mut target)?;
    // Probes and metrics ignore the query, because monitoring systems add their own parameters.
    if !target.query.is_empty() && spec.path.starts_with("/v1/") {
        return Err(Problem::invalid(
            "this endpoint does not accept query parameters",
        ));
    }
    Ok(route)
}

/// Decodes all escapes except those of `%` and `/`. An empty segment results in 404.
fn canonical_path(path: &str) -> Result<Cow<'_, str>, Problem> {
    if path.ends_with('/') || path.contains("//") {
        return Err(not_found());
    }
    if !path.contains('%') {
        return Ok(path.into());
    }
    let mut segments = Vec::new();
    for segment in path.split('/') {
        let decoded = percent_decode_strict(segment)?;
        segments.push(decoded.replace('%', "%25").replace('/', "%2F"));
    }
    Ok(segments.join("/").into())
}

impl From<InvalidTarget> for Problem {
    fn from(InvalidTarget(detail): InvalidTarget) -> Self {
        Self::invalid(detail)
    }
}

fn not_found() -> Problem {
    Problem::http(HttpError::NoSuchRoute)
}

fn method_not_allowed(allow: &'static str) -> Problem {
    Problem::http(HttpError::MethodNotAllowed).with_allow(allow)
}
