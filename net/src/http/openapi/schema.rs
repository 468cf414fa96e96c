//! Constraints that utoipa's attributes cannot express: limits given as constants, values listed by
//! the engine, and rules that span several fields.

use std::cell::RefCell;

use corelog_api::operations::openapi::Components;
use corelog_api::schema::PLACEHOLDER;
use corelog_api::{groups, messages, publish, share, topics};
use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_engine::limits::{
    DELAY_MS_MAX, FETCH_WAIT_MS_MAX, LEASE_MS, OFFSET_METADATA_BYTES_MAX, SESSION_TIMEOUT_MS,
    TOPIC_NAME_BYTES_MAX, TOPIC_PARTITIONS_MAX,
};
use corelog_engine::metadata::settings::{ClusterSetting, Domain, GroupSetting, Setting};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{ERROR_BYTES_MAX, LISTED_ERROR_BYTES_MAX, LISTED_KEY_BYTES_MAX};
use corelog_engine::tenant::Quota;
use corelog_engine::tenant::limits::{
    ACL_FILTERS_MAX, ACLS_PER_CHANGE_MAX, NAME_BYTES_MAX, USER_NAME_BYTES_MAX, WEIGHTS,
};
use corelog_engine::transaction::TIMEOUT_MS_MAX;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use crate::http::json_body::{entries_max, string_bytes_max};
use crate::http::limits::{
    FETCH_BYTES_MAX, FETCH_MESSAGES_MAX, FILTER_HEADERS_MAX, MESSAGE_HEADERS_MAX,
    MESSAGE_ID_BYTES_MAX, NAME_BYTES_MAX as STRING_BYTES_MAX, PAGE_SIZE_MAX, PARTITIONS_MAX,
    PUBLISH_MESSAGES_MAX, RECEIPTS_MAX, TOPICS_MAX,
};
use crate::http::problem::{HttpError, RetainedRange};
use crate::http::redrives::RATE_MAX;

thread_local! {
    /// The named schemas referenced so far.
    static COMPONENTS: RefCell<Components> = RefCell::default();
}

/// The schema for a placeholder of `corelog_api::schema`.
fn definition(name: &str) -> Value {
    match name {
        "TopicName" => pattern(&format!(
            r"^(?!\.{{1,2}}$)[a-zA-Z0-9._-]{{1,{TOPIC_NAME_BYTES_MAX}}}$"
        )),
        "TenantName" => pattern(&format!(
            "^[a-zA-Z0-9_][a-zA-Z0-9._-]{{0,{}}}$",
            NAME_BYTES_MAX - 1
        )),
        "UserName" => pattern(&format!(
            r"^[^\x00-\x20.-][^\x00-\x1f]{{0,{}}}$",
            USER_NAME_BYTES_MAX - 1
        )),
        "Weight" => integer(*WEIGHTS.start(), *WEIGHTS.end()),
        "Quotas" => quotas(|limit| limit),
        "QuotaChanges" => quotas(nullable),
        "QualifiedTopicName" => pattern(&format!(
            r"^([a-zA-Z0-9._-]+/)?(?!\.{{1,2}}$)[a-zA-Z0-9._-]{{1,{TOPIC_NAME_BYTES_MAX}}}(~[a-zA-Z0-9_~-]+\.retry)?$"
        )),
        "HeaderName" => {
            json!({ "type": "string", "pattern": r"^(?!corelog\.)", "maxLength": STRING_BYTES_MAX })
        }
        "MessageId" => {
            json!({ "type": "string", "minLength": 1, "maxLength": MESSAGE_ID_BYTES_MAX })
        }
        "Base64" => json!({
            "type": "string",
            "contentEncoding": "base64",
            "pattern": "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}={0,2}|[A-Za-z0-9+/]{3}=?)?$",
        }),
        "PayloadSize" => integer(0, PAYLOAD_BYTES_MAX),
        "Sha256" => pattern("^[0-9a-fA-F]{64}$"),
        "PageSize" => integer(1, PAGE_SIZE_MAX as u64),
        "PartitionCount" => integer(1, TOPIC_PARTITIONS_MAX),
        "PartitionIndex" => integer(0, u32::MAX),
        "SessionTimeout" => integer(*SESSION_TIMEOUT_MS.start(), *SESSION_TIMEOUT_MS.end()),
        "LeaseDuration" => integer(*LEASE_MS.start(), *LEASE_MS.end()),
        "Receipts" => array(json!({ "type": "string" }), 1, RECEIPTS_MAX),
        "Uint64" => integer(0, u64::MAX),
        "ProblemType" => choice(&[rejection_labels(), http_error_labels()].concat()),
        "ItemProblemType" => choice(&rejection_labels()),
        "TopicSettings" => settings(|setting| Some(setting_value(setting))),
        "TopicSettingChanges" => settings(|setting| Some(nullable(setting_value(setting)))),
        "ClusterSettingChanges" => cluster_setting_changes(),
        "GroupSettings" => group_settings(|value| value),
        "GroupSettingChanges" => group_settings(nullable),
        "QueryHeaders" => array(pattern(r"^(?!corelog\.)[^:]+:"), 0, MESSAGE_HEADERS_MAX),
        "PublishHeaders" => json!({ "anyOf": [
            {
                "type": "object",
                "propertyNames": definition("HeaderName"),
                "additionalProperties": { "type": ["string", "null"] },
                "maxProperties": MESSAGE_HEADERS_MAX,
            },
            array(reference::<publish::PublishHeader>(), 0, MESSAGE_HEADERS_MAX),
        ] }),
        "ProblemExtensions" => problem_extensions(),
        _ => unreachable!("the placeholder {name} has no definition"),
    }
}

/// Replaces all placeholders with their definitions.
pub fn define_placeholders(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(define_placeholders),
        Value::Object(object) => {
            object.values_mut().for_each(define_placeholders);
            if let Some(Value::String(name)) = object.remove(PLACEHOLDER)
                && let Value::Object(keywords) = definition(&name)
            {
                object.extend(keywords);
            }
        }
        _ => {}
    }
}

/// Replaces the schema of a property, but keeps its description.
fn redefine(property: &mut Value, mut schema: Value) {
    if let Some(description) = property.get("description") {
        schema["description"] = description.clone();
    }
    *property = schema;
}

/// Adds the limits that the broker enforces on single fields of requests.
fn add_request_limits(schemas: &mut Value) {
    for (name, field, lengths) in [
        ("CommitRequest", "offsets", 1..=PARTITIONS_MAX),
        ("CreateAclsRequest", "acls", 0..=ACLS_PER_CHANGE_MAX),
        ("DeleteAclsRequest", "filters", 0..=ACL_FILTERS_MAX),
        ("DeleteMessagesRequest", "offsets", 1..=PARTITIONS_MAX),
        ("FetchRequest", "positions", 0..=PARTITIONS_MAX),
        ("FetchRequest", "settlements", 0..=RECEIPTS_MAX),
        ("FetchRequest", "topics", 0..=TOPICS_MAX),
        ("JoinRequest", "topics", 1..=TOPICS_MAX),
        ("MessageFilter", "headers", 0..=FILTER_HEADERS_MAX),
        ("PreviewDeletionRequest", "offsets", 0..=PARTITIONS_MAX),
        ("PublishRequest", "messages", 1..=PUBLISH_MESSAGES_MAX),
        ("ReadRequest", "positions", 1..=PARTITIONS_MAX),
        ("ResetRequest", "partitions", 1..=PARTITIONS_MAX),
        ("SearchRequest", "partitions", 1..=PARTITIONS_MAX),
        ("TransactionRequest", "messages", 0..=PUBLISH_MESSAGES_MAX),
        ("TransactionRequest", "offsets", 0..=PARTITIONS_MAX),
    ] {
        let property = &mut schemas[name]["properties"][field];
        let list = array(property["items"].take(), *lengths.start(), *lengths.end());
        let is_required = property["type"] == "array";
        redefine(property, if is_required { list } else { nullable(list) });
    }

    let mut optional = |name: &str, field: &str, schema: Value| {
        redefine(
            schemas[name]["properties"].get_mut(field).expect(field),
            schema,
        );
    };
    let range = |min: u64, max: u64| nullable(integer(min, max));
    let text = |max: usize| json!({ "type": ["string", "null"], "maxLength": max });
    for name in ["FetchRequest", "ReadRequest", "SearchRequest"] {
        let min = u64::from(name != "FetchRequest");
        optional(name, "max_messages", range(min, FETCH_MESSAGES_MAX.into()));
        optional(name, "max_bytes", range(1, FETCH_BYTES_MAX as u64));
    }
    for name in ["FetchRequest", "ReadRequest"] {
        optional(name, "max_wait_ms", range(0, FETCH_WAIT_MS_MAX));
    }
    optional("DeadLetterRequest", "error", text(ERROR_BYTES_MAX));
    for name in ["NackRequest", "ReturnRequest", "Settlement"] {
        optional(name, "delay_ms", range(0, DELAY_MS_MAX));
    }
    optional("OffsetEntry", "metadata", text(OFFSET_METADATA_BYTES_MAX));
    optional("RedriveRequest", "rate_per_s", range(1, RATE_MAX));
    optional(
        "SkipMatchingRequest",
        "key_prefix",
        text(LISTED_KEY_BYTES_MAX),
    );
    optional(
        "SkipMatchingRequest",
        "error_contains",
        text(LISTED_ERROR_BYTES_MAX),
    );
    optional(
        "TransactionRequest",
        "timeout_ms",
        range(1, TIMEOUT_MS_MAX.into()),
    );
}

/// The extension members of an error response.
fn problem_extensions() -> Value {
    let list = |items| json!({ "type": "array", "items": items });
    let offset = [
        reference::<groups::CommitResult>(),
        reference::<topics::DeleteResult>(),
    ];
    json!({ "properties": {
        "retained": list(reference::<RetainedRange>()),
        "messages": list(reference::<publish::PublishResult>()),
        "offsets": list(json!({ "anyOf": offset })),
        "results": list(reference::<share::SettleResult>()),
        "errors": list(reference::<messages::PartitionError>()),
        "outcome": choice(&["aborted", "unknown"]),
    } })
}

/// Adds the rules that span several fields to the derived schemas.
fn add_cross_field_rules(schemas: &mut Value) {
    const PRODUCER: &[&str] = &["producer_id", "producer_epoch"];
    const MEMBER: &[&str] = &["member_id", "generation"];
    const NON_MEMBER: &[&str] = &["member_id", "generation", "instance_id"];
    // Each alternative lists the fields that it requires and the fields that it forbids.
    let mut either = |name: &str, alternatives: [(&[&str], &[&str]); 2]| {
        let alternatives =
            alternatives.map(|(required, forbidden)| restrict(&schemas[name], required, forbidden));
        schemas[name] = json!({ "anyOf": alternatives });
    };
    either(
        "FetchRequest",
        [
            (&[], NON_MEMBER),
            (MEMBER, &["lease_ms", "worker_id", "settlements"]),
        ],
    );
    either("CommitRequest", [(&[], NON_MEMBER), (MEMBER, &[])]);
    either(
        "LeaveRequest",
        [(&["member_id"], &[]), (&["instance_id"], &[])],
    );
    either("ProducerRequest", [(&[], PRODUCER), (PRODUCER, &[])]);
    either("PublishRequest", [(&[], PRODUCER), (PRODUCER, &[])]);
    schemas["LeaveRequest"]["anyOf"][0]["properties"]["member_id"]["minLength"] = json!(1);

    let exactly_one =
        |names: &[&str]| Value::from_iter(names.iter().map(|name| json!({ "required": [name] })));
    schemas["PublishHeader"]["oneOf"] = exactly_one(&["value", "value_base64"]);
    let components = schemas.as_object_mut().expect("schemas");
    let mut message = components.remove("PublishMessage").expect("PublishMessage");
    message["oneOf"] = exactly_one(&["payload", "payload_base64", "upload_id"]);
    message["not"] = json!({ "required": ["message_key", "message_key_base64"] });
    schemas["UnsequencedMessage"] = restrict(&message, &[], &["sequence", "topic"]);
    schemas["PublishRequest"]["anyOf"][0]["properties"]["messages"]["items"] =
        reference_to("UnsequencedMessage");
    schemas["TransactionalMessage"] = restrict(&message, &["topic"], &["sequence"]);
    schemas["TransactionRequest"]["properties"]["messages"]["items"] =
        reference_to("TransactionalMessage");
    schemas["IdempotentMessage"] = restrict(&message, &["partition", "sequence"], &["topic"]);
    schemas["PublishRequest"]["anyOf"][1]["properties"]["messages"]["items"] =
        reference_to("IdempotentMessage");

    // utoipa does not apply `deny_unknown_fields` to the variants of an enum.
    for name in ["ClusterChange", "ResetTarget"] {
        let variants = schemas[name]["oneOf"].as_array_mut().expect(name);
        for variant in variants
            .iter_mut()
            .filter(|variant| variant["type"] == "object")
        {
            variant["additionalProperties"] = json!(false);
        }
    }
}

/// Copies an object schema, with the `required` fields mandatory and not null, and the `forbidden`
/// fields removed.
fn restrict(object: &Value, required: &[&str], forbidden: &[&str]) -> Value {
    let mut object = object.clone();
    let properties = object["properties"]
        .as_object_mut()
        .expect("schema must be an object");
    for name in forbidden {
        properties.remove(*name).expect(name);
    }
    for name in required {
        let types = &mut properties[*name]["type"];
        *types = types[0].take();
    }
    require(&mut object, &json!(required));
    object
}

fn require(object: &mut Value, names: &Value) {
    let lists = [&object["required"], names];
    let names: Vec<_> = lists
        .into_iter()
        .filter_map(Value::as_array)
        .flatten()
        .collect();
    if !names.is_empty() {
        object["required"] = json!(names);
    }
}

/// Returns a reference to the schema of `T`, and records it for [`take_components`].
pub fn reference<T: ToSchema>() -> Value {
    let mut schemas = vec![(T::name().into_owned(), T::schema())];
    T::schemas(&mut schemas);
    add_components(schemas);
    reference_to(&T::name())
}

/// Records schemas that the document refers to.
pub fn add_components(schemas: Components) {
    COMPONENTS.with_borrow_mut(|components| components.extend(schemas));
}

/// Returns all referenced schemas by name.
pub fn take_components() -> Value {
    let mut schemas = json!({});
    // A definition can refer to further schemas.
    while let Some((name, schema)) = COMPONENTS.with_borrow_mut(Vec::pop) {
        let entry = &mut schemas[&name];
        let mut schema = json!(schema);
        define_placeholders(&mut schema);
        assert!(
            entry.is_null() || *entry == schema,
            "two types have the schema name {name}"
        );
        *entry = schema;
    }
    normalize(&mut schemas);
    add_request_limits(&mut schemas);
    add_cross_field_rules(&mut schemas);
    schemas
}

/// Documents the limits of `json_body` in the schemas that `request` refers to, unless they have their own.
pub fn add_field_limits(schemas: &mut Value, request: &Value) {
    for reference in request.to_string().split("#/components/schemas/").skip(1) {
        let name = reference.split('"').next().unwrap_or_default();
        limit_fields(&mut schemas[name], "", None);
        let schema = schemas[name].clone();
        add_field_limits(schemas, &schema);
    }
}

fn limit_fields(schema: &mut Value, field: &str, length_max: Option<usize>) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    let types = schema.get("type").map(Value::to_string).unwrap_or_default();
    if types.contains("array") {
        let max = entries_max(field.as_bytes());
        schema.entry("maxItems").or_insert(json!(max));
    }
    let is_free_text = !schema.contains_key("enum") && !schema.contains_key("pattern");
    if types.contains("string")
        && is_free_text
        && let Some(max) = length_max
    {
        schema.entry("maxLength").or_insert(json!(max));
    }
    for (keyword, value) in schema {
        match (keyword.as_str(), value) {
            ("items", items) => limit_fields(items, "", Some(STRING_BYTES_MAX)),
            ("properties", Value::Object(properties)) => {
                for (name, property) in properties {
                    limit_fields(property, name, string_bytes_max(b"", name.as_bytes()));
                }
            }
            ("anyOf" | "oneOf", Value::Array(alternatives)) => {
                for alternative in alternatives {
                    limit_fields(alternative, field, length_max);
                }
            }
            _ => {}
        }
    }
}

/// Adapts derived schemas to the conventions of this API.
pub fn normalize(schema: &mut Value) {
    let object = match schema {
        Value::Object(object) => object,
        Value::Array(items) => return items.iter_mut().for_each(normalize),
        _ => return,
    };
    object.values_mut().for_each(normalize);
    if let Some(Value::String(text)) = object.get_mut("description") {
        *text = text
            .split("\n\n")
            .next()
            .unwrap_or_default()
            .replace('\n', " ");
    }
    // OpenAPI's integer formats are signed. A `u64` is limited to Kafka's signed range.
    for (format, maximum) in [("int32", u32::MAX.into()), ("int64", i64::MAX)] {
        if object.contains_key("minimum") && object.get("format") == Some(&json!(format)) {
            object.remove("format");
            object.entry("maximum").or_insert(json!(maximum));
        }
    }
    // Merge flattened structs into their parent, so that a validator can detect undocumented
    // fields. The fields of a flattened `Option` are not required.
    if let Some(Value::Array(parts)) = object.remove("allOf") {
        schema["type"] = json!("object");
        for part in parts {
            let properties = &part.pointer("/oneOf/0").unwrap_or(&part)["properties"];
            for (name, property) in properties
                .as_object()
                .expect("flattened field must be inline")
            {
                schema["properties"][name] = property.clone();
            }
            require(schema, &part["required"]);
        }
    }
}

/// Returns a reference to the component `name`.
pub fn reference_to(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn pattern(pattern: &str) -> Value {
    json!({ "type": "string", "pattern": pattern })
}

fn choice(values: &[&str]) -> Value {
    json!({ "type": "string", "enum": values })
}

fn integer<T: Into<u64>>(min: T, max: T) -> Value {
    json!({ "type": "integer", "minimum": min.into(), "maximum": max.into() })
}

fn array(items: Value, min: usize, max: usize) -> Value {
    json!({ "type": "array", "items": items, "minItems": min, "maxItems": max })
}

fn nullable(schema: Value) -> Value {
    json!({ "anyOf": [schema, { "type": "null" }] })
}

fn http_error_labels() -> Vec<&'static str> {
    let errors = HttpError::ALL.iter();
    errors
        .map(|&error| crate::http::Problem::http(error).kind())
        .collect()
}

fn rejection_labels() -> Vec<&'static str> {
    Rejection::ALL
        .iter()
        .map(|rejection| rejection.label())
        .collect()
}

/// An object of the topic settings for which `schema` returns a value.
fn settings(schema: fn(Setting) -> Option<Value>) -> Value {
    let property = |&setting: &Setting| Some((setting.name().to_owned(), schema(setting)?));
    let properties: Map<_, _> = Setting::ALL.iter().filter_map(property).collect();
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

/// An object of quotas, in which `wrap` adapts the schema of each limit.
fn quotas(wrap: fn(Value) -> Value) -> Value {
    let properties = Map::from_iter(Quota::ALL.map(|quota| {
        let (min, max) = quota.range().into_inner();
        (quota.name().to_owned(), wrap(integer(min, max)))
    }));
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

fn setting_value(setting: Setting) -> Value {
    domain_value(setting.domain(), setting.documentation())
}

/// An object of group settings, in which `wrap` adapts the schema of each value.
fn group_settings(wrap: fn(Value) -> Value) -> Value {
    let property = |setting: &GroupSetting| {
        (
            setting.name().to_owned(),
            wrap(domain_value(setting.domain(), setting.documentation())),
        )
    };
    let properties = Map::from_iter(GroupSetting::ALL.iter().map(property));
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

fn cluster_setting_changes() -> Value {
    let properties = Map::from_iter(ClusterSetting::ALL.iter().map(|setting| {
        let value = domain_value(setting.domain(), setting.documentation());
        (setting.name().to_owned(), nullable(value))
    }));
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

fn domain_value(domain: Domain, documentation: &str) -> Value {
    let mut schema = match domain {
        Domain::LogFilter => pattern("^[a-zA-Z0-9_:=, ]{1,1024}$"),
        Domain::Flag | Domain::EnabledFlag => choice(&["false", "true"]),
        Domain::Disabled(_) => choice(&["false"]),
        Domain::Choice(names) => choice(names),
        Domain::Policies => choice(&["delete", "compact", "compact,delete", "delete,compact", ""]),
        Domain::Integer { .. } => pattern("^-?[0-9]{1,19}$"),
        Domain::TopicId => pattern("^([0-9a-fA-F]{32})?$"),
        Domain::TopicName => pattern("^[a-zA-Z0-9._-]{0,249}$"),
        Domain::Text(_) | Domain::Zone => pattern("^.*$"),
        Domain::StartPosition => pattern("^(latest|earliest|by_duration:.+)$"),
        Domain::Ratio => pattern(r"^[01](\.[0-9]+)?$"),
        Domain::Replicas => pattern(r"^(\*|[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?$"),
    };
    schema["description"] = json!(documentation);
    schema
}
