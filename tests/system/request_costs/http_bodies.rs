//! Builds large HTTP bodies from the schemas of the OpenAPI document.

use serde_json::{Map, Value, json};

/// The string fields that may be longer than a name. A string without a documented limit must be one of them.
const DATA_FIELDS: &[&str] = &[
    "cursor",
    "error",
    "message_key",
    "message_key_base64",
    "page_token",
    "password",
    "payload",
    "payload_base64",
    "value",
    "value_base64",
];

/// A list with long strings has fewer entries than it may, so that it stays below this size.
const LIST_BYTES_MAX: usize = 1 << 20;

/// The length of a string that is far above its limit.
const OVERSIZED_BYTES: usize = 100_000;

/// Which names a request uses.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Names {
    /// Those of existing resources. The entries of a list differ in their numbers.
    Existing,
    /// Those of existing resources. All entries of a list are equal.
    Repeated,
    /// Like [`Self::Existing`], but a list has at most this many entries.
    Few(usize),
    /// The longest valid ones, which differ in each entry.
    Unknown,
}

/// A string or a list of a body.
#[derive(Clone, Debug)]
pub struct Field<'a> {
    /// The names that lead to it.
    pub path: Vec<&'a str>,
    pub is_list: bool,
    /// The most entries or bytes. `None` for data, numbers and flags.
    pub limit: Option<usize>,
}

/// The choices for one body, which also has every required field.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    /// The field to add. Each list on its path has the most entries.
    pub focus: &'a Field<'a>,
    /// A top-level field to add, which the entries might copy.
    pub shared: Option<&'a str>,
    pub names: Names,
    /// The path of the field that exceeds its limit.
    pub oversized: Option<&'a [&'a str]>,
}

/// The name or the number of an existing resource for a field, and for the position of its entry.
pub type Lookup<'a> = &'a dyn Fn(&str, usize) -> Option<String>;

#[derive(Clone, Copy)]
pub struct Schemas<'a> {
    pub document: &'a Value,
    pub existing: Lookup<'a>,
}

impl<'a> Schemas<'a> {
    /// The forms of a value other than null.
    pub fn alternatives(self, schema: &'a Value) -> Vec<&'a Value> {
        let schema = schema.get("then").unwrap_or(schema);
        if let Some(reference) = schema["$ref"].as_str() {
            return self.alternatives(self.document.pointer(&reference[1..]).unwrap());
        }
        let forms = schema["anyOf"].as_array().or(schema["oneOf"].as_array());
        match forms {
            _ if schema["type"] == "null" => Vec::new(),
            Some(forms) if schema["properties"].is_null() => {
                let forms = forms.iter();
                forms.flat_map(|form| self.alternatives(form)).collect()
            }
            _ => vec![schema],
        }
    }

    /// Every field of `schema`, except the numbers and flags in lists.
    pub fn fields(self, schema: &'a Value, path: &[&'a str]) -> Vec<Field<'a>> {
        let mut fields = Vec::new();
        let entry = schema.get("items").map(|items| self.alternatives(items)[0]);
        let properties = entry.unwrap_or(schema)["properties"].as_object();
        for (&name, property) in &sorted(properties) {
            let property = self.alternatives(property)[0];
            let path = [path, &[name]].concat();
            let entries = entries_max(property);
            let is_text = is_text(property);
            assert!(
                entries.is_some() || !has_type(property, "array"),
                "{path:?} has no limit"
            );
            if entries.is_some() || is_text || path.len() == 1 {
                let length = is_text.then(|| length_max(property, name)).flatten();
                fields.push(Field {
                    path: path.clone(),
                    is_list: entries.is_some(),
                    limit: entries.or(length),
                });
            }
            // All settings are parsed alike.
            let nested = self.fields(property, &path).into_iter();
            fields.extend(nested.take(if name == "settings" { 2 } else { usize::MAX }));
        }
        fields
    }

    /// Builds the value at `path`, in the entry at `index`.
    pub fn build(self, schema: &'a Value, plan: &Plan<'_>, path: &[&str], index: usize) -> Value {
        let schema = self.alternatives(schema)[0];
        let name = path.last().copied().unwrap_or_default();
        let number = if plan.names == Names::Repeated {
            0
        } else {
            index
        };
        if let Some(max) = entries_max(schema) {
            self.list(schema, plan, path, max)
        } else if has_type(schema, "object") {
            self.object(schema, plan, path, index)
        } else if let Some(choices) = schema["enum"].as_array() {
            choices[0].clone()
        } else if has_type(schema, "string") {
            if plan.oversized == Some(path) {
                return json!("a".repeat(OVERSIZED_BYTES));
            }
            json!(self.text(schema, name, plan.names, number, path.len() > 1))
        } else if has_type(schema, "boolean") {
            json!(true)
        } else if let Some(existing) = (self.existing)(name, number) {
            existing.parse().unwrap()
        } else if matches!(name, "partition" | "partitions" | "move_slots" | "sequence") {
            json!(number.max(schema["minimum"].as_u64().unwrap_or(0) as usize))
        } else {
            json!(schema["minimum"].as_u64().unwrap_or(0))
        }
    }

    /// The value of a string field or parameter.
    pub fn text(
        self,
        schema: &'a Value,
        name: &str,
        names: Names,
        number: usize,
        is_nested: bool,
    ) -> String {
        let existing = if names != Names::Unknown {
            (self.existing)(name, number)
        } else {
            None
        };
        let data_bytes = if is_nested { 16 } else { 1_000 };
        existing.unwrap_or_else(|| match length_max(self.alternatives(schema)[0], name) {
            Some(length) if name == "name" => format!("{number:b>length$}"),
            Some(length) => format!("{number:a>length$}"),
            None if name.ends_with("_base64") => "A".repeat(data_bytes),
            // JSON expands this character the most.
            None => "\u{1}".repeat(data_bytes),
        })
    }

    fn list(self, schema: &'a Value, plan: &Plan<'_>, path: &[&str], max: usize) -> Value {
        let is_oversized = plan.oversized == Some(path);
        let entry_plan = Plan {
            oversized: if !is_oversized { plan.oversized } else { None },
            ..*plan
        };
        let entry = |index| match schema.get("items") {
            Some(items) => self.build(items, &entry_plan, path, index),
            None => json!(""),
        };
        let fitting = (LIST_BYTES_MAX / entry(0).to_string().len()).max(1);
        let count = if is_oversized {
            (max + 1).max(fitting.min(3 * max))
        } else if plan.focus.path.starts_with(path) {
            match plan.names {
                Names::Few(count) => count.min(max),
                _ => max.min(fitting),
            }
        } else {
            1
        };
        // An oversized list in an entry needs only one entry.
        let is_parent =
            !is_oversized && plan.oversized.is_some_and(|field| field.starts_with(path));
        let indexes = 0..if is_parent { 1 } else { count };
        if has_type(schema, "array") {
            indexes.map(entry).collect()
        } else {
            indexes
                .map(|index| (index.to_string(), entry(index)))
                .collect()
        }
    }

    fn object(self, schema: &'a Value, plan: &Plan<'_>, path: &[&str], index: usize) -> Value {
        let focus = plan
            .focus
            .path
            .strip_prefix(path)
            .and_then(<[_]>::first)
            .copied();
        let mut names: Vec<&str> = required(schema).chain(focus).collect();
        let mut exclusive = schema["oneOf"]
            .as_array()
            .into_iter()
            .flatten()
            .flat_map(required);
        if !exclusive.clone().any(|name| Some(name) == focus) {
            names.extend(exclusive.next());
        }
        if path.is_empty() {
            names.extend(plan.shared);
        } else if plan.shared != Some("topic") && plan.focus.path[0] == "offsets" {
            names.push("topic");
        }
        // These fields are valid only with a topic.
        if path.is_empty() && plan.focus.limit.is_none() {
            names.push("topic");
        }
        if path.is_empty() && focus == Some("settlements") {
            names.push("lease_ms");
        }
        let mut object = Map::new();
        for name in names {
            if let Some(property) = schema["properties"].get(name) {
                let value = self.build(property, plan, &[path, &[name]].concat(), index);
                object.insert(name.to_owned(), value);
            }
        }
        Value::Object(object)
    }
}

fn sorted(properties: Option<&Map<String, Value>>) -> std::collections::BTreeMap<&str, &Value> {
    let properties = properties.into_iter().flatten();
    properties
        .map(|(name, schema)| (name.as_str(), schema))
        .collect()
}

fn required(schema: &Value) -> impl Iterator<Item = &str> + Clone {
    let names = schema["required"].as_array().into_iter().flatten();
    names.filter_map(Value::as_str)
}

pub fn has_type(schema: &Value, name: &str) -> bool {
    match &schema["type"] {
        Value::Array(types) => types.iter().any(|one| one == name),
        one => one == name,
    }
}

fn is_text(schema: &Value) -> bool {
    has_type(schema, "string") && schema["enum"].is_null()
}

fn entries_max(schema: &Value) -> Option<usize> {
    let max = schema["maxItems"]
        .as_u64()
        .or(schema["maxProperties"].as_u64());
    max.map(|max| max as usize)
}

/// `maxLength`, or the largest repetition in the pattern. `None` for data.
fn length_max(schema: &Value, name: &str) -> Option<usize> {
    if let Some(max) = schema["maxLength"].as_u64() {
        return Some(max as usize);
    }
    if DATA_FIELDS.contains(&name) {
        return None;
    }
    let pattern = schema["pattern"].as_str();
    let pattern = pattern.unwrap_or_else(|| panic!("{name} has no limit"));
    let numbers = pattern
        .split(['{', ',', '}'])
        .filter_map(|part| part.parse().ok());
    Some(numbers.max().unwrap_or(1))
}
