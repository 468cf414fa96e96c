//! Converts Protobuf messages to their standard JSON form.

use std::collections::BTreeMap;
use std::error::Error;

use corelog_api::schemas::RegisteredSchema;
use prost_reflect::prost::encoding::decode_varint;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, MessageOptions, UninterpretedOption,
};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};
use protox::Compiler;
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};

use super::bounded_json;

/// The compiler copies a name into the full name of everything in its scope.
const NAME_BYTES_MAX: usize = 512;
/// The registry has no file name for the schema of a message.
const ROOT_FILE: &str = "(schema)";

const JSON_OPTIONS: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .skip_default_fields(false);

pub struct ProtobufCodec {
    file: FileDescriptor,
}

/// The text of each file by its import path. An import never reaches the file system.
struct Sources(BTreeMap<String, String>);

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let source = self
            .0
            .get(name)
            .ok_or_else(|| protox::Error::file_not_found(name))?;
        let mut file = FileDescriptorProto::from(File::from_source(name, source)?);
        simplify_file(&mut file).map_err(protox::Error::new)?;
        Ok(file.into())
    }
}

/// Removes the options that decoding does not need. The compiler evaluates them without a limit on their nesting.
fn simplify_file(file: &mut FileDescriptorProto) -> Result<(), String> {
    let scope = file.package().to_owned();
    check_name(&scope)?;
    file.options = None;
    file.source_code_info = None;
    file.service.clear();
    // Karapace lets a file use the types that its imports import.
    file.public_dependency = (0..).take(file.dependency.len()).collect();
    for field in &mut file.extension {
        field.options = None;
    }
    for enumeration in &mut file.enum_type {
        simplify_enum(enumeration, &scope)?;
    }
    file.message_type
        .iter_mut()
        .try_for_each(|message| simplify_message(message, &scope))
}

fn simplify_message(message: &mut DescriptorProto, scope: &str) -> Result<(), String> {
    let full_name = checked_full_name(scope, message.name())?;
    if let Some(options) = &mut message.options {
        options.uninterpreted_option.retain(is_flag);
    }
    for field in message.field.iter_mut().chain(&mut message.extension) {
        field.options = None;
    }
    for oneof in &mut message.oneof_decl {
        oneof.options = None;
    }
    for range in &mut message.extension_range {
        range.options = None;
    }
    for enumeration in &mut message.enum_type {
        simplify_enum(enumeration, &full_name)?;
    }
    // An index counts the messages in the text, including a map entry that is written out. The options of that one are not
    // evaluated yet, so this moves only the entries that the parser has generated for `map<...>` to the end.
    message.nested_type.sort_by_key(|nested| {
        nested
            .options
            .as_ref()
            .is_some_and(MessageOptions::map_entry)
    });
    message
        .nested_type
        .iter_mut()
        .try_for_each(|nested| simplify_message(nested, &full_name))
}

fn simplify_enum(enumeration: &mut EnumDescriptorProto, scope: &str) -> Result<(), String> {
    if let Some(options) = &mut enumeration.options {
        options.uninterpreted_option.retain(is_flag);
    }
    for value in &mut enumeration.value {
        value.options = None;
    }
    checked_full_name(scope, enumeration.name()).map(drop)
}

fn checked_full_name(scope: &str, name: &str) -> Result<String, String> {
    let full_name = match scope {
        "" => name.to_owned(),
        _ => format!("{scope}.{name}"),
    };
    check_name(&full_name)?;
    Ok(full_name)
}

fn check_name(name: &str) -> Result<(), String> {
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("a name exceeds {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Whether this is a built-in option such as `map_entry` or `allow_alias`.
fn is_flag(option: &UninterpretedOption) -> bool {
    option.identifier_value.is_some()
        && matches!(option.name.as_slice(), [part] if !part.is_extension)
}

impl ProtobufCodec {
    pub fn new(schema: RegisteredSchema) -> Result<Self, String> {
        let references = schema.references.into_iter();
        let mut sources =
            BTreeMap::from_iter(references.map(|reference| (reference.name, reference.definition)));
        sources.insert(ROOT_FILE.to_owned(), schema.definition);
        let mut resolver = ChainFileResolver::new();
        resolver.add(GoogleFileResolver::new());
        resolver.add(Sources(sources));
        let mut compiler = Compiler::with_file_resolver(resolver);
        compiler
            .open_file(ROOT_FILE)
            .map_err(|error| error.to_string())?;
        let file = compiler
            .descriptor_pool()
            .get_file_by_name(ROOT_FILE)
            .ok_or("the schema was not compiled")?;
        Ok(Self { file })
    }

    pub fn decode(&self, mut data: &[u8]) -> Result<String, Box<dyn Error>> {
        let descriptor = self
            .read_message_type(&mut data)
            .ok_or("the schema has no message with this index")?;
        let message = DynamicMessage::decode(descriptor, data)?;
        bounded_json::to_string(|serializer| {
            message.serialize_with_options(serializer, &JSON_OPTIONS)
        })
    }

    /// The data starts with the path to its type: a length, and an index for each level of nesting. An empty path
    /// stands for the first message of the file.
    fn read_message_type(&self, data: &mut &[u8]) -> Option<MessageDescriptor> {
        let length = read_index(data)?;
        let first = if length == 0 { 0 } else { read_index(data)? };
        let mut message = self.file.messages().nth(first)?;
        for _ in 1..length {
            let nested = message.child_messages().nth(read_index(data)?);
            message = nested.filter(|nested| !nested.is_map_entry())?;
        }
        Some(message)
    }
}

/// Reads a zigzag varint that must not be negative.
fn read_index(data: &mut &[u8]) -> Option<usize> {
    let zigzag = decode_varint(data).ok().filter(|zigzag| zigzag & 1 == 0)?;
    usize::try_from(zigzag >> 1).ok()
}
