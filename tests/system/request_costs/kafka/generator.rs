//! Builds the requests of any API from its schema.

use std::collections::BTreeSet;

use bytes::Bytes;
use corelog_wire::schema::{Field, Layout};
use corelog_wire::{ApiKey, Encoding, NAME_BYTES_MAX, Uuid, Writer};

use super::resources::{Resources, padded};

/// A field, as the names that lead to it from the request.
pub type Path = Vec<&'static str>;

/// Arrays that are empty unless a request is about them, because an entry would end the handler early.
const USUALLY_EMPTY: [&str; 6] = [
    "acknowledgement_batches",
    "assignments",
    "configs",
    "deletions",
    "forgotten_topics_data",
    "topic_partitions",
];

/// Strings that are null among existing names, for the same reason.
const USUALLY_NULL: [&str; 4] = [
    "group_instance_id",
    "server_assignor",
    "subscribed_topic_regex",
    "transactional_id_pattern",
];

/// The values of the strings and partition indexes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Names {
    /// The longest names that exist, repeated in every entry.
    Existing,
    /// Like `Existing`, but consecutive entries name different topics.
    Alternating,
    /// Like `Existing`, but each entry names another partition.
    Partitions,
    /// The same unknown names in every entry. They are as long as allowed outside the longest array.
    Repeated,
    /// Like `Repeated`, but every entry is different.
    Unique,
}

/// The field that a request makes large.
#[derive(Clone, Debug)]
pub enum Extreme {
    /// Every array has one entry, with the largest bytes and records.
    Contents,
    /// An array has this many entries.
    Entries(Path, usize),
    /// A string has this many bytes.
    String(Path, usize),
}

/// A version of an API, with its arrays and strings.
pub struct Schema {
    pub api: ApiKey,
    pub version: i16,
    pub arrays: Vec<Path>,
    /// Each string with its limit, in bytes.
    pub strings: Vec<(Path, usize)>,
}

impl Schema {
    /// The newest version, and each older one that has an array or a string which the newer ones lack.
    pub fn covering(api: ApiKey) -> Vec<Self> {
        let range = api.versions();
        let mut covered = BTreeSet::new();
        let mut schemas = Vec::new();
        for version in (range.supported_min..=range.max).rev() {
            let mut schema = Self {
                api,
                version,
                arrays: Vec::new(),
                strings: Vec::new(),
            };
            schema.add_fields(&[], api.request_fields());
            let known = covered.len();
            covered.extend(schema.arrays.iter().cloned());
            covered.extend(schema.strings.iter().map(|(path, _)| path.clone()));
            if schemas.is_empty() || covered.len() > known {
                schemas.push(schema);
            }
        }
        schemas
    }

    pub fn encoding(&self) -> Encoding {
        self.api.encoding(self.version).unwrap()
    }

    fn add_fields(&mut self, parent: &[&'static str], fields: &[Field]) {
        for field in fields {
            if !(field.is_present)(self.version) {
                continue;
            }
            let path = [parent, &[field.name]].concat();
            let mut layout = field.layout;
            if let Layout::Array(element) = layout {
                self.arrays.push(path.clone());
                layout = element;
            }
            match layout {
                Layout::String => self.strings.push((path, field.string_bytes_max(fields))),
                Layout::Structure(fields) => self.add_fields(&path, fields),
                _ => {}
            }
        }
    }

    /// Encodes a request body.
    pub fn request(&self, resources: &Resources<'_>, names: Names, extreme: &Extreme) -> Bytes {
        let mut generator = Generator {
            api: self.api,
            encoding: self.encoding(),
            resources,
            names,
            extreme,
            path: Vec::new(),
            entry: None,
        };
        let mut writer = Writer::body();
        generator.structure(&mut writer, self.api.request_fields());
        writer.finish().unwrap().into_bytes()
    }
}

struct Generator<'a> {
    api: ApiKey,
    encoding: Encoding,
    resources: &'a Resources<'a>,
    names: Names,
    extreme: &'a Extreme,
    /// The field that is being written.
    path: Path,
    /// The position in the longest array, while one of its entries is being written.
    entry: Option<usize>,
}

impl Generator<'_> {
    fn structure(&mut self, writer: &mut Writer, fields: &[Field]) {
        let version = self.encoding.version;
        let mut tagged = None;
        for field in fields.iter().filter(|field| (field.is_present)(version)) {
            self.path.push(field.name);
            match field.tag {
                None => self.value(writer, field.layout, field, fields),
                Some(tag) if self.leads_to_extreme() => tagged = Some((tag, field)),
                Some(_) => {}
            }
            self.path.pop();
        }
        if self.encoding.flexible {
            writer.write_uvarint(tagged.is_some().into());
        }
        if let Some((tag, field)) = tagged {
            self.path.push(field.name);
            writer.write_tagged_field(tag, |writer| {
                self.value(writer, field.layout, field, fields)
            });
            self.path.pop();
        }
    }

    fn leads_to_extreme(&self) -> bool {
        match self.extreme {
            Extreme::Contents => false,
            Extreme::Entries(path, _) | Extreme::String(path, _) => path.starts_with(&self.path),
        }
    }

    fn value(&mut self, writer: &mut Writer, layout: &Layout, field: &Field, siblings: &[Field]) {
        let Encoding { version, flexible } = self.encoding;
        let is_large = matches!(self.extreme, Extreme::Contents);
        match *layout {
            Layout::Fixed(1) => writer.write_i8(self.number(field.name) as i8),
            Layout::Fixed(2) => writer.write_i16(self.number(field.name) as i16),
            Layout::Fixed(4) => writer.write_i32(self.number(field.name) as i32),
            Layout::Fixed(8) => writer.write_i64(self.number(field.name)),
            Layout::Fixed(_) => writer.write_uuid(self.topic_id()),
            Layout::Bytes => {
                let bytes = self.resources.bytes(field.name, is_large);
                writer.write_nullable_bytes(Some(&bytes), flexible);
            }
            Layout::Records => {
                let batch = self.resources.batch(self.api, self.partition(), is_large);
                writer.write_nullable_bytes(Some(&batch), flexible);
            }
            Layout::String => {
                let text = self.string(field, siblings);
                let bytes = text.as_ref().map(String::as_bytes);
                // A compact string is encoded like compact bytes, whose length the writer does not limit.
                if flexible {
                    writer.write_nullable_bytes(bytes, true);
                } else {
                    writer.write_nullable_string(bytes, false);
                }
            }
            Layout::Array(element) => self.array(writer, element, field, siblings),
            Layout::Structure(fields) => {
                if matches!(field.layout, Layout::Structure(_)) && (field.is_nullable)(version) {
                    let is_present = self.leads_to_extreme();
                    writer.write_i8(if is_present { 1 } else { -1 });
                    if !is_present {
                        return;
                    }
                }
                self.structure(writer, fields);
            }
        }
    }

    fn array(&mut self, writer: &mut Writer, element: &Layout, field: &Field, siblings: &[Field]) {
        let flexible = self.encoding.flexible;
        if let Extreme::Entries(path, count) = self.extreme
            && *path == self.path
        {
            writer.write_length(Some(*count), flexible);
            for entry in 0..*count {
                self.entry = Some(entry);
                self.value(writer, element, field, siblings);
            }
            self.entry = None;
            return;
        }
        let is_empty = USUALLY_EMPTY.contains(&field.name)
            && self.api != ApiKey::SyncGroup
            && !self.leads_to_extreme();
        if is_empty && self.api == ApiKey::CreatePartitions {
            // An empty list of assignments is invalid.
            return writer.write_length(None, flexible);
        }
        writer.write_length(Some(usize::from(!is_empty)), flexible);
        if !is_empty {
            self.value(writer, element, field, siblings);
        }
    }

    fn number(&self, name: &str) -> i64 {
        match name {
            "index" | "partition" | "partitions" | "partition_index" | "partition_indexes"
                if self.api != ApiKey::GrowMirror =>
            {
                self.partition() as i64
            }
            // These topics stay small, because a subscription creates a log for each partition.
            "count" if self.names == Names::Unique => 2,
            "start_offset" => self.resources.start_offset(self.partition()),
            _ => self.resources.number(self.api, name),
        }
    }

    /// The partition that the current entry names.
    fn partition(&self) -> usize {
        match self.names {
            Names::Partitions | Names::Unique => self.entry.unwrap_or(0),
            _ => 0,
        }
    }

    /// Which of the existing topics the current entry names.
    fn topic(&self) -> usize {
        match self.names {
            Names::Alternating => self.entry.unwrap_or(0) % 2,
            _ => 0,
        }
    }

    fn topic_id(&self) -> Uuid {
        match self.names {
            // The entries of these requests have a name too, which an id would override or contradict.
            _ if matches!(self.api, ApiKey::Metadata | ApiKey::DeleteTopics) => Uuid::ZERO,
            Names::Existing | Names::Alternating | Names::Partitions => {
                self.resources.topic_id(self.api, self.topic())
            }
            Names::Repeated => Uuid([1; 16]),
            Names::Unique => Uuid((self.entry.unwrap_or(0) as u128).to_be_bytes()),
        }
    }

    fn string(&self, field: &Field, siblings: &[Field]) -> Option<String> {
        if let Extreme::String(path, bytes) = self.extreme
            && *path == self.path
        {
            return Some(padded("x", *bytes));
        }
        let bytes_max = field.string_bytes_max(siblings);
        // Short entries cost the most for their size.
        Some(match (self.names, self.entry) {
            (Names::Repeated, Some(_)) => String::new(),
            (Names::Unique, Some(entry)) => format!("{entry:x}"),
            (Names::Repeated | Names::Unique, None) => {
                "é".repeat(bytes_max / 2) + &"x".repeat(bytes_max % 2)
            }
            (Names::Existing | Names::Alternating | Names::Partitions, entry) => {
                let is_nullable = (field.is_nullable)(self.encoding.version);
                if is_nullable
                    && USUALLY_NULL.contains(&field.name)
                    && self.api != ApiKey::JoinGroup
                {
                    return None;
                }
                let known = self.resources.name(self.api, &self.path, self.topic());
                known.unwrap_or_else(|| padded("x", entry.map_or(NAME_BYTES_MAX, |_| 1)))
            }
        })
    }
}
