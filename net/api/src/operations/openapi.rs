//! The OpenAPI entry of an operation. The tests of `corelog-net` assemble the document from the entries.

use serde_json::{Value, json};
use utoipa::openapi::path::ParameterIn;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{IntoParams, ToSchema};

use super::declaration::RouteSpec;
use crate::operation::{JSON, Raw};
use crate::parameter::Query;
use crate::payloads::SignedToken;

/// Error statuses for an invalid request line or headers, possible on any request.
const HEAD_ERRORS: &[u16] = &[400, 413, 414, 417, 431, 501];

/// Error statuses for credentials that are invalid, insufficient, or cannot be verified at the moment.
const ACCESS_ERRORS: &[u16] = &[401, 403, 429, 503];

/// Error statuses for a body that times out, has an unsupported type, or exceeds the memory budget.
const BODY_ERRORS: &[u16] = &[408, 415, 429];

/// Error statuses for a request whose target core is overloaded, is unavailable, or times out.
const AVAILABILITY_ERRORS: &[u16] = &[429, 503, 504];

/// Named schemas.
pub type Components = Vec<(String, RefOr<Schema>)>;

/// The documentation of one operation.
pub struct Entry {
    pub route: &'static RouteSpec,
    /// The operation object, without its parameters.
    pub object: Value,
    /// The query and header parameters.
    pub parameters: Vec<Value>,
    /// The schemas that `object` refers to.
    pub components: Components,
}

impl Entry {
    pub(crate) fn new(route: &'static RouteSpec, summary: &str) -> Self {
        let entry = Self {
            route,
            object: json!({ "operationId": route.label, "summary": summary.trim() }),
            parameters: Vec::new(),
            components: Vec::new(),
        };
        entry.errors(HEAD_ERRORS).errors(ACCESS_ERRORS)
    }

    /// Adds the fields of `T` if it is a query.
    pub(crate) fn parameter<T: DocumentedParameter>(mut self) -> Self {
        self.parameters.extend(T::query_parameters());
        self
    }

    /// Adds the `if-match` request header.
    pub(crate) fn if_match(mut self) -> Self {
        self.parameters.push(json!({
            "name": "if-match",
            "in": "header",
            "description": "Apply the request only if the topic's current etag matches.",
            "schema": { "type": "string", "pattern": "^(\\*|\"[0-9a-f]{8}\")$" },
        }));
        self.errors(&[412])
    }

    /// Sets the type of the request body.
    pub(crate) fn request<T: DocumentedBody>(mut self) -> Self {
        let schema = T::reference(&mut self.components);
        let body = &mut self.object["requestBody"];
        body["required"] = json!(true);
        for media_type in self.route.media_types() {
            body["content"][media_type]["schema"] = match &schema {
                Some(schema) if media_type.ends_with("json") => schema.clone(),
                _ => json!({}),
            };
        }
        self.errors(BODY_ERRORS)
    }

    /// Makes the request body optional. A missing body is parsed as an empty object.
    pub(crate) fn optional_body(mut self) -> Self {
        self.object["requestBody"]["required"] = json!(false);
        self
    }

    /// Adds a response. A [`Raw`] one also needs [`Self::raw_response`] for its media type.
    pub(crate) fn response<T: DocumentedBody>(mut self, status: u16) -> Self {
        self.status(status);
        if status != 204
            && let Some(schema) = T::reference(&mut self.components)
        {
            self.status(status)["content"][JSON]["schema"] = schema;
        }
        self
    }

    /// Adds the `etag` header to the successful responses.
    pub(crate) fn etag(mut self) -> Self {
        for status in ["200", "201"] {
            if let Some(response) = self.object["responses"].get_mut(status) {
                response["headers"]["etag"] = header("ETag");
            }
        }
        self
    }

    /// Adds a 200 response whose body has no schema.
    pub(crate) fn raw_response(mut self, media_type: &str) -> Self {
        self.status(200)["content"][media_type]["schema"] = json!({});
        self
    }

    /// Adds error responses.
    pub(crate) fn errors(mut self, statuses: &[u16]) -> Self {
        for status in statuses {
            self.object["responses"][status.to_string()] =
                json!({ "$ref": "#/components/responses/Problem" });
        }
        self
    }

    /// Adds the errors of a request that another core or broker may have to serve.
    pub(crate) fn forwarded(self) -> Self {
        self.errors(AVAILABILITY_ERRORS)
    }

    fn status(&mut self, status: u16) -> &mut Value {
        let response = &mut self.object["responses"][status.to_string()];
        response["headers"]["x-request-id"] = header("RequestId");
        response["description"] = json!(match status {
            201 => "Created.",
            204 => "Success, with no content.",
            503 => "The cluster is unavailable.",
            _ => "Success.",
        });
        response
    }
}

/// A reference to a header of the document's components.
pub fn header(name: &str) -> Value {
    json!({ "$ref": format!("#/components/headers/{name}") })
}

pub(crate) trait DocumentedParameter {
    /// Empty for a path parameter, which the document derives from the path template.
    fn query_parameters() -> Vec<Value> {
        Vec::new()
    }
}

impl DocumentedParameter for String {}
impl DocumentedParameter for u32 {}
impl DocumentedParameter for u64 {}
impl DocumentedParameter for SignedToken {}

impl<Q: Query + IntoParams> DocumentedParameter for Q {
    fn query_parameters() -> Vec<Value> {
        let parameters = Q::into_params(|| Some(ParameterIn::Query));
        parameters
            .iter()
            .map(|parameter| json!(parameter))
            .collect()
    }
}

pub(crate) trait DocumentedBody {
    /// Adds the schema to `components` and returns a reference to it, or `None` if the body is not JSON.
    fn reference(components: &mut Components) -> Option<Value>;
}

impl<T: ToSchema> DocumentedBody for T {
    fn reference(components: &mut Components) -> Option<Value> {
        components.push((T::name().into_owned(), T::schema()));
        T::schemas(components);
        Some(json!({ "$ref": format!("#/components/schemas/{}", T::name()) }))
    }
}

impl DocumentedBody for Raw {
    fn reference(_: &mut Components) -> Option<Value> {
        None
    }
}
