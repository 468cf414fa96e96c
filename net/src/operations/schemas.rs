//! Lookups in a registry with the REST API of the Confluent Schema Registry.
//!
//! Invariants:
//! 1. Every request is for a schema id or for a version of a subject, below the URL that the operator has set.
//! 2. A lookup follows at most `REFERENCES_MAX` references and reads at most `LOOKUP_BYTES_MAX`.

mod avro;
mod protobuf;

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_api::schemas::{ReferencedSchema, SchemaFormat};
use corelog_engine::rejection::DetailedRejection;
use corelog_engine::tenant::DEFAULT_TENANT;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

pub use corelog_api::schemas::{RegisteredSchema, SchemaQuery};

const REFERENCES_MAX: usize = 100;
const LOOKUP_BYTES_MAX: usize = 1 << 20;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The part of a registry URL that is replaced by the name of the caller's tenant.
pub const TENANT_PLACEHOLDER: &str = "{tenant}";

/// Starts a subject that is qualified with a schema context, as in `:.staging:orders-value`.
const CONTEXT_PREFIX: &str = ":.";

/// The schema to look up.
#[derive(Clone, Debug)]
pub struct SchemaRequest {
    /// The topic of the message, without its tenant.
    pub topic: String,
    /// The id in the message. It is unique only within a schema context.
    pub id: u32,
    /// The part of the message, and the form of the result.
    pub query: SchemaQuery,
}

impl SchemaRequest {
    /// The query with which Confluent's deserializers name the subject. The registry prefers a context in which that has the id.
    fn subject_query(&self) -> String {
        let part = if self.query.key { "key" } else { "value" };
        format!(
            "subject={}-{part}",
            utf8_percent_encode(&self.topic, ESCAPED)
        )
    }
}

/// Why a schema is not available.
#[derive(Clone, Debug)]
pub enum SchemaError {
    /// The broker rejected the lookup.
    Rejected(DetailedRejection),
    /// The tenant has no registry.
    NoRegistry,
    /// The registry does not have the schema.
    NotFound,
    /// The registry failed. Clients see this text, so it has no address, and of a response at most a name in a schema.
    Failed(String),
}

/// The URL of a tenant's registry. Without a placeholder, only the default tenant has one.
pub fn registry_url(template: &str, tenant: &str) -> Option<String> {
    if !template.contains(TENANT_PLACEHOLDER) && tenant != DEFAULT_TENANT {
        return None;
    }
    Some(
        template
            .trim_end_matches('/')
            .replace(TENANT_PLACEHOLDER, &path_segment(tenant)?),
    )
}

/// The `Authorization` header for `USER:PASSWORD` (RFC 7617).
pub fn basic_credentials(credentials: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(credentials))
}

/// Returns `None` for a name that could leave its directory, because proxies resolve even encoded dot segments.
fn path_segment(name: &str) -> Option<String> {
    let is_safe = !matches!(name, "" | ".") && !name.contains("..");
    is_safe.then(|| utf8_percent_encode(name, ESCAPED).to_string())
}

/// Reads a schema and its references. `get` receives a path below the registry's URL and a number of bytes, and
/// returns at most that much of the response body.
///
/// # Errors
/// The error of `get`, or [`SchemaError::Failed`] for an invalid response or an exceeded limit.
pub fn look_up(
    request: &SchemaRequest,
    get: impl FnMut(&str, usize) -> Result<Vec<u8>, SchemaError>,
) -> Result<RegisteredSchema, SchemaError> {
    let mut lookup = Lookup {
        get,
        remaining_bytes: LOOKUP_BYTES_MAX,
        names: BTreeSet::new(),
        references: Vec::new(),
    };
    let mut root = lookup.read_root(request)?;
    let format = match root.schema_type.as_deref() {
        None | Some("AVRO") => SchemaFormat::Avro,
        Some("PROTOBUF") => SchemaFormat::Protobuf,
        Some("JSON") => SchemaFormat::Json,
        Some(_) => return Err(failed("the schema is not Avro, Protobuf or JSON Schema")),
    };
    if let Some(references) = root.references.take().filter(|list| !list.is_empty()) {
        let subject = root.subject.or_else(|| lookup.find_subject(request));
        lookup.follow(references, context_of(&subject.unwrap_or_default()))?;
    }
    let mut schema = RegisteredSchema {
        format: format.into(),
        definition: root.schema,
        references: lookup.references,
    };
    if request.query.simplified {
        simplify(&mut schema).map_err(failed)?;
    }
    Ok(schema)
}

/// Resolves what differs between registries and between the versions of a format, so that no decoder has to.
///
/// # Errors
/// If the schema is invalid.
pub fn simplify(schema: &mut RegisteredSchema) -> Result<(), String> {
    match schema.format.known() {
        Some(SchemaFormat::Avro) => {
            avro::simplify(schema).map_err(|reason| format!("invalid schema: {reason}"))?;
        }
        Some(SchemaFormat::Protobuf) => protobuf::add_built_in_imports(schema),
        Some(SchemaFormat::Json) | None => {}
    }
    Ok(())
}

/// The part of a subject that names its context, such as `:.staging:`. It is empty for an unqualified subject.
fn context_of(subject: &str) -> &str {
    let name = subject
        .strip_prefix(CONTEXT_PREFIX)
        .and_then(|rest| rest.split_once(':'));
    name.map_or("", |(_, name)| &subject[..subject.len() - name.len()])
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    schema: String,
    schema_type: Option<String>,
    /// Older registries omit it from the response for an id.
    subject: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct SubjectVersion {
    subject: String,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

struct Lookup<F> {
    get: F,
    remaining_bytes: usize,
    /// The references that were requested. It also ends cycles.
    names: BTreeSet<String>,
    references: Vec<ReferencedSchema>,
}

impl<F: FnMut(&str, usize) -> Result<Vec<u8>, SchemaError>> Lookup<F> {
    fn read<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, SchemaError> {
        let body = (self.get)(path, self.remaining_bytes + 1)?;
        if body.len() > self.remaining_bytes {
            return Err(failed(format!(
                "the schema and its references exceed {LOOKUP_BYTES_MAX} bytes"
            )));
        }
        self.remaining_bytes -= body.len();
        serde_json::from_slice(&body)
            .map_err(|_| failed("the response is not a schema; check schema_registry_url"))
    }

    fn read_root(&mut self, request: &SchemaRequest) -> Result<Document, SchemaError> {
        let path = format!("/schemas/ids/{}", request.id);
        match self.read(&format!("{path}?{}", request.subject_query())) {
            // Some registries require the subject to have the id, but producers can also name subjects after their records.
            Err(SchemaError::NotFound) => self.read(&path),
            result => result,
        }
    }

    /// A subject that has the requested schema. A registry that does not tell is taken to have no contexts.
    fn find_subject(&mut self, request: &SchemaRequest) -> Option<String> {
        let query = request.subject_query();
        let path = format!("/schemas/ids/{}/versions?{query}&deleted=true", request.id);
        let versions: Vec<SubjectVersion> = self.read(&path).ok()?;
        versions.into_iter().next().map(|version| version.subject)
    }

    /// A reference without a context is in `context`, which is that of the schema that has it.
    fn follow(&mut self, references: Vec<Reference>, context: &str) -> Result<(), SchemaError> {
        for reference in references {
            if !self.names.insert(reference.name.clone()) {
                continue;
            }
            if self.names.len() > REFERENCES_MAX {
                return Err(failed(format!(
                    "the schema has more than {REFERENCES_MAX} references"
                )));
            }
            let subject = match context_of(&reference.subject) {
                "" => format!("{context}{}", reference.subject),
                _ => reference.subject,
            };
            let segment = path_segment(&subject)
                .ok_or_else(|| failed("the schema refers to an invalid subject"))?;
            // Messages outlive the soft deletion of their schemas.
            let path = format!(
                "/subjects/{segment}/versions/{}?deleted=true",
                reference.version
            );
            let document: Document = self.read(&path).map_err(|error| match error {
                SchemaError::NotFound => failed("the registry lacks a reference of the schema"),
                error => error,
            })?;
            self.follow(
                document.references.unwrap_or_default(),
                context_of(&subject),
            )?;
            self.references.push(ReferencedSchema {
                name: reference.name,
                definition: document.schema,
            });
        }
        Ok(())
    }
}

fn failed(reason: impl Into<String>) -> SchemaError {
    SchemaError::Failed(reason.into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    fn request(key: bool) -> SchemaRequest {
        let query = SchemaQuery {
            key,
            simplified: false,
        };
        SchemaRequest {
            topic: "orders".into(),
            id: 7,
            query,
        }
    }

    /// Looks up a schema in a registry where response number `n` refers to `subject(n)`. Returns the requested paths
    /// and whether the lookup succeeded.
    fn follow_chain(schema: &str, subject: impl Fn(usize) -> String) -> (Vec<String>, bool) {
        let mut paths = Vec::new();
        let result = look_up(&request(false), |path, _| {
            paths.push(path.to_owned());
            let name = subject(paths.len());
            let reference = json!({ "name": name, "subject": name, "version": 1 });
            Ok(
                json!({ "schema": schema, "subject": "s", "references": [reference] })
                    .to_string()
                    .into_bytes(),
            )
        });
        (paths, result.is_ok())
    }

    #[test]
    fn subject_cannot_choose_the_path_and_cycles_end() {
        let (paths, is_found) = follow_chain("", |_| "a/b?c#".into());
        assert!(is_found);
        assert_eq!(
            paths,
            [
                "/schemas/ids/7?subject=orders-value",
                "/subjects/a%2Fb%3Fc%23/versions/1?deleted=true"
            ]
        );
        let (paths, is_found) = follow_chain("", |_| "../../bank/subjects/a".into());
        assert_eq!((paths.len(), is_found), (1, false));
    }

    /// The definitions that a lookup returns, the root first, from a registry that has `responses` by path.
    fn definitions(request: &SchemaRequest, responses: &Value) -> Vec<String> {
        let get = |path: &str, _| match responses.get(path) {
            Some(response) => Ok(response.to_string().into_bytes()),
            None => Err(SchemaError::NotFound),
        };
        let schema = look_up(request, get).unwrap();
        let references = schema
            .references
            .into_iter()
            .map(|reference| reference.definition);
        [schema.definition].into_iter().chain(references).collect()
    }

    #[test]
    fn ids_and_references_are_found_in_the_context_of_the_subject() {
        let refer = |subject: &str| json!([{ "name": subject, "subject": subject, "version": 1 }]);
        let root = "/schemas/ids/7?subject=orders-value";
        let mut responses = json!({
            "/schemas/ids/7": { "schema": "default", "references": refer("a") },
            "/subjects/a/versions/1?deleted=true": { "schema": "default a" },
            root: { "schema": "eu", "subject": ":.eu:orders-value", "references": refer("a") },
            "/subjects/%3A.eu%3Aa/versions/1?deleted=true": { "schema": "eu a", "references": refer(":.us:b") },
            "/subjects/%3A.us%3Ab/versions/1?deleted=true": { "schema": "us b", "references": refer("c") },
            "/subjects/%3A.us%3Ac/versions/1?deleted=true": { "schema": "us c" },
        });
        let in_context = ["eu", "us c", "us b", "eu a"];
        assert_eq!(definitions(&request(false), &responses), in_context);
        assert_eq!(
            definitions(&request(true), &responses),
            ["default", "default a"]
        );

        responses[root]["subject"] = Value::Null;
        responses["/schemas/ids/7/versions?subject=orders-value&deleted=true"] =
            json!([{ "subject": ":.eu:orders-value", "version": 3 }]);
        assert_eq!(definitions(&request(false), &responses), in_context);
    }

    #[test]
    fn references_and_bytes_are_bounded() {
        let (paths, is_found) = follow_chain("", |number| number.to_string());
        assert_eq!((paths.len(), is_found), (REFERENCES_MAX + 1, false));
        let (paths, is_found) = follow_chain(&"x".repeat(LOOKUP_BYTES_MAX / 2), |number| {
            number.to_string()
        });
        assert_eq!((paths.len(), is_found), (2, false));
    }

    #[test]
    fn tenants_do_not_share_a_registry() {
        assert_eq!(
            registry_url("http://r/", "default").as_deref(),
            Some("http://r")
        );
        assert_eq!(registry_url("http://r", "shop"), None);
        assert_eq!(
            registry_url("http://r/{tenant}", "shop").as_deref(),
            Some("http://r/shop")
        );
        assert_eq!(registry_url("http://r/{tenant}", ".."), None);
    }
}
