//! Adds the Protobuf files that registries provide themselves, so that schemas import them without a reference.

use corelog_api::schemas::{ReferencedSchema, RegisteredSchema};

/// The files that Confluent's registry and Karapace know. Those in `google/protobuf/` are part of every Protobuf library.
/// A comment comes first, and each file follows those that it imports.
const BUILT_IN: &str = include_str!("built_in_imports.txt");

/// Precedes the path of each file in [`BUILT_IN`].
const FILE_MARKER: &str = "\n// File: ";

/// Adds each built-in file whose path occurs in a definition, unless the schema has its own version.
pub(super) fn add_built_in_imports(schema: &mut RegisteredSchema) {
    let files = BUILT_IN
        .rsplit(FILE_MARKER)
        .filter(|file| !file.starts_with("//"));
    for (path, text) in files.filter_map(|file| file.split_once('\n')) {
        let references = || schema.references.iter();
        let is_needed = references().all(|reference| reference.name != path)
            && (schema.definition.contains(path)
                || references().any(|reference| reference.definition.contains(path)));
        if is_needed {
            let file = ReferencedSchema {
                name: path.to_owned(),
                definition: text.to_owned(),
            };
            schema.references.insert(0, file);
        }
    }
}
