//! Whatever a broker accepts over HTTP survives the encoding between brokers. The requests are derived from the
//! OpenAPI document, so a new route or field is covered without a change here.

use corelog_fixture::all_logs;
use serde_json::{Map, Value, json};

use crate::delivery::Fixture;

const TOPIC: &str = "jobs";
const SHARE_GROUP: &str = "workers";
const CONSUMER_GROUP: &str = "readers";

/// The numbers around the limits of the types that brokers exchange.
const EDGES: [u64; 6] = [
    1 << 15,
    1 << 31,
    u32::MAX as u64,
    i64::MAX as u64,
    1 << 63,
    u64::MAX,
];

/// Builds the values of parameters and bodies from their schemas.
struct Schemas<'a>(&'a Value);

impl<'a> Schemas<'a> {
    /// The forms of a value other than null.
    fn forms(&self, schema: &'a Value) -> Vec<&'a Value> {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.forms(self.0.pointer(&reference[1..]).unwrap());
        }
        match schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
            _ if schema["type"] == "null" => Vec::new(),
            Some(forms) if schema["properties"].is_null() => {
                forms.iter().flat_map(|form| self.forms(form)).collect()
            }
            _ => vec![schema],
        }
    }

    /// A value that lets a request get past its validation.
    fn ordinary(&self, name: &str, schema: &'a Value) -> Value {
        let form = self.forms(schema)[0];
        if name == "topic" {
            json!(TOPIC)
        } else if form["enum"].is_array() {
            form["enum"][0].clone()
        } else if form["properties"].is_object() {
            self.ordinary_fields(form).into()
        } else if has_type(form, "array") {
            json!([self.ordinary(name, &form["items"])])
        } else if has_type(form, "integer") {
            json!(form["minimum"].as_u64().unwrap_or(0))
        } else {
            json!("x")
        }
    }

    /// The required fields of an object, and those that select a partition or complete a message.
    fn ordinary_fields(&self, form: &'a Value) -> Map<String, Value> {
        let required = form["required"].as_array().cloned().unwrap_or_default();
        let mut fields = Map::new();
        for (name, schema) in form["properties"].as_object().unwrap() {
            if required.contains(&json!(name))
                || matches!(name.as_str(), "topic" | "partition" | "payload")
            {
                fields.insert(name.clone(), self.ordinary(name, schema));
            }
        }
        fields
    }

    /// Each value in which one number or string is extreme.
    fn extremes(&self, name: &str, schema: &'a Value) -> Vec<Value> {
        let mut values = Vec::new();
        // The request would wait for that long.
        if name == "max_wait_ms" {
            return values;
        }
        for form in self.forms(schema) {
            if let Some(properties) = form["properties"].as_object() {
                for (name, schema) in properties {
                    for extreme in self.extremes(name, schema) {
                        let mut fields = self.ordinary_fields(form);
                        fields.insert(name.clone(), extreme);
                        values.push(fields.into());
                    }
                }
            } else if has_type(form, "array") {
                let entries = self.extremes(name, &form["items"]);
                values.extend(entries.into_iter().map(|entry| json!([entry])));
            } else if has_type(form, "integer") {
                values.extend(EDGES.map(Value::from));
            } else if name == "page_token" {
                for separator in [':', '-'] {
                    values.extend(EDGES.map(|edge| json!(format!("0{separator}{edge}"))));
                    values.extend(EDGES.map(|edge| json!(format!("{edge}{separator}0"))));
                }
            } else if has_type(form, "string") {
                let length = form["maxLength"].as_u64().unwrap_or(u64::MAX).min(2_000);
                values.push(json!("x".repeat(length as usize)));
            }
        }
        values
    }

    /// The target and the body of each request in which one value is extreme.
    fn requests(&self, path: &str, operation: &'a Value) -> Vec<(String, Value)> {
        let body_schema = &operation["requestBody"]["content"]["application/json"]["schema"];
        let body = match body_schema {
            Value::Null => Value::Null,
            schema => self.ordinary("", schema),
        };
        let mut requests = Vec::new();
        for parameter in parameters(operation) {
            let name = parameter["name"].as_str().unwrap();
            for extreme in self.extremes(name, &parameter["schema"]) {
                let target = self.target(path, operation, Some((name, &extreme)));
                requests.push((target, body.clone()));
            }
        }
        for extreme in self.extremes("", body_schema) {
            requests.push((self.target(path, operation, None), extreme));
        }
        requests
    }

    /// The path and the query. `replaced` is a parameter with another value.
    fn target(&self, path: &str, operation: &'a Value, replaced: Option<(&str, &Value)>) -> String {
        let mut path = path.to_owned();
        let mut query = Vec::new();
        for parameter in parameters(operation) {
            let name = parameter["name"].as_str().unwrap();
            let value = match replaced {
                Some((replaced, value)) if replaced == name => value.clone(),
                _ if parameter["required"] == true => self.ordinary(name, &parameter["schema"]),
                _ => continue,
            };
            let text = value.as_str().map_or(value.to_string(), str::to_owned);
            if parameter["in"] == "path" {
                path = path.replace(&format!("{{{name}}}"), &text);
            } else if parameter["in"] == "query" {
                query.push(format!("{name}={text}"));
            }
        }
        if query.is_empty() {
            return path;
        }
        format!("{path}?{}", query.join("&"))
    }
}

fn parameters(operation: &Value) -> impl Iterator<Item = &Value> {
    operation["parameters"].as_array().into_iter().flatten()
}

fn has_type(schema: &Value, name: &str) -> bool {
    schema["type"] == name || schema["type"][0] == name
}

/// Whether a route sends requests to partition leaders, and leaves the topic and the groups in place.
fn is_covered(method: &str, path: &str) -> bool {
    let resources = ["/v1/topics/", "/v1/groups/", "/v1/transactions/"];
    let is_removal = method == "delete" && !path.contains("/partitions/");
    // A second join would wait for the first member.
    let is_join = path.ends_with(":join");
    resources.iter().any(|resource| path.starts_with(resource))
        && method != "patch"
        && !is_removal
        && !is_join
}

#[test]
fn accepted_requests_survive_the_peer_encoding() {
    let fixture = Fixture::zones();
    fixture.create_topic(TOPIC, 1, json!({}));
    fixture.publish(TOPIC, &[("a", "1"), ("b", "2")]);
    let leased = fixture.lease(SHARE_GROUP, TOPIC, 2);
    fixture.nack(SHARE_GROUP, &leased[..1], "permanent", "failed");
    let commit = json!({ "topic": TOPIC, "offsets": [{ "partition": 0, "offset": 0 }] });
    fixture.post(
        &format!("/v1/groups/{CONSUMER_GROUP}/offsets:commit"),
        commit,
    );

    let document = fixture.get("/v1/openapi.json");
    let mut requests = std::collections::BTreeSet::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            if !is_covered(method, path) {
                continue;
            }
            for group in [SHARE_GROUP, CONSUMER_GROUP] {
                let path = path.replace("{group}", group);
                for (target, body) in Schemas(&document).requests(&path, operation) {
                    let body = if body.is_null() {
                        String::new()
                    } else {
                        body.to_string()
                    };
                    requests.insert((method.to_uppercase(), target, body));
                }
            }
        }
    }
    let mut accepted = 0;
    // At least one of two brokers is not the leader.
    for broker in &fixture.cluster.brokers[..2] {
        for (method, target, body) in &requests {
            let response = broker
                .http()
                .unwrap()
                .request(method, target, body.as_bytes());
            accepted += usize::from(response.unwrap().status < 300);
        }
    }
    assert!(
        accepted > 200,
        "{accepted} of {} were accepted",
        2 * requests.len()
    );
    let logs = all_logs();
    let malformed = logs
        .lines()
        .find(|line| line.contains("malformed peer message"));
    assert_eq!(malformed, None);
}
