//! Serves the static files of the web console.
//!
//! The files are the same for all clients and contain no data, so they need no credentials. The
//! console loads its data from the API, like any other client.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH,
    REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, Response, StatusCode};

use crate::http::body::ResponseBody;

/// Allows no inline code, no HTML from strings, no other origin and no embedding in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// The metric label of requests for these files.
pub(super) const ROUTE_LABEL: &str = "console";

struct File {
    content_type: &'static str,
    tag: String,
    body: &'static [u8],
}

/// The files of the web console, by URL path. The default has none.
#[derive(Clone, Default)]
pub struct ConsoleFiles(Arc<BTreeMap<String, File>>);

impl fmt::Debug for ConsoleFiles {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.0.keys()).finish()
    }
}

impl ConsoleFiles {
    /// Takes relative paths and contents. `index.html` is served at `/`, and every other file below
    /// `/console/`.
    pub fn new(files: &[(&str, &'static [u8])]) -> Self {
        let files = files.iter().map(|&(name, body)| {
            let path = match name {
                "index.html" => String::from("/"),
                _ => format!("/console/{name}"),
            };
            let content_type = match name.rsplit('.').next() {
                Some("html") => "text/html; charset=utf-8",
                Some("js") => "text/javascript; charset=utf-8",
                Some("css") => "text/css; charset=utf-8",
                Some("svg") => "image/svg+xml",
                _ => "text/plain; charset=utf-8",
            };
            let mut hasher = DefaultHasher::new();
            hasher.write(body);
            let file = File {
                content_type,
                tag: format!("\"{:016x}\"", hasher.finish()),
                body,
            };
            (path, file)
        });
        Self(Arc::new(files.collect()))
    }

    /// Whether there are no files, so that the console is disabled.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the response if the request reads one of the files.
    pub(super) fn respond<B>(&self, request: &Request<B>) -> Option<Response<ResponseBody>> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return None;
        }
        let file = self.0.get(request.uri().path())?;
        let cached = request.headers().get(IF_NONE_MATCH);
        let cached = cached.and_then(|tags| tags.to_str().ok());
        let (status, body) = if cached.is_some_and(|tags| tags.contains(&file.tag)) {
            (StatusCode::NOT_MODIFIED, Bytes::new())
        } else {
            (StatusCode::OK, Bytes::from_static(file.body))
        };
        let mut response = Response::new(ResponseBody::new(body, None));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(ETAG, HeaderValue::from_str(&file.tag).ok()?);
        for (name, value) in [
            (CONTENT_TYPE, file.content_type),
            // The browser revalidates each file, so an upgrade of the broker takes effect at the next load.
            (CACHE_CONTROL, "no-cache"),
            (CONTENT_SECURITY_POLICY, POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "same-origin"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        Some(response)
    }
}
