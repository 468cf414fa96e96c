// Converts Protobuf messages to their standard JSON form.
//
// protobuf.js parses schemas, but decodes with `new Function`, which the page's policy forbids. Protobuf-ES decodes
// without it, but needs descriptors. This module builds them from the parsed schemas.

import { BinaryReader, create, createFileRegistry, fromBinary, parser, toJson, wellKnown } from "../../vendor/protobuf.js";
import { checkName, stringify } from "./limits.js";

const { FieldDescriptorProto_Label: Label, FieldDescriptorProto_Type: FieldType, FileDescriptorSetSchema } = wellKnown;

const ROOT_FILE = "(schema)";
/** Two bytes can stand for a message with all its default fields. This limits the JSON of that worst case. */
const EXPANDED_LENGTH_MAX = 128 << 20;
/** Limits the types, fields and enum values of a schema. Parsing them takes quadratic time, and blocks the page. */
const DECLARATIONS_MAX = 5_000;

const WELL_KNOWN_FILES = Object.values(wellKnown).filter((value) => value.kind === "file");

const messagesOf = (scope) => scope.nestedArray.filter((child) => child instanceof parser.Type);

const describeEnums = (scope) =>
  scope.nestedArray
    .filter((child) => child instanceof parser.Enum)
    .map(({ name, values }) => ({ name, value: Object.entries(values).map(([name, number]) => ({ name, number })) }));

/** Looks for a type name from the innermost scope outward. `kinds` has the field type of each full name. */
function describeType(name, scope, kinds) {
  if (Object.hasOwn(parser.types.basic, name)) return { type: FieldType[name.toUpperCase()] };
  for (; scope; scope = scope.parent) {
    const typeName = name.startsWith(".") ? name : `${scope.fullName}.${name}`;
    if (kinds.has(typeName)) return { type: kinds.get(typeName), typeName };
  }
  throw new Error(`unknown type ${name}`);
}

const describeExtensions = (scope, kinds) =>
  scope.nestedArray
    .filter((child) => child instanceof parser.Field)
    .map(({ name, id, type, repeated, extend }) => ({
      name,
      number: id,
      label: repeated ? Label.REPEATED : Label.OPTIONAL,
      extendee: describeType(extend, scope, kinds).typeName,
      ...describeType(type, scope, kinds),
    }));

function describeMessage(message, kinds) {
  const describe = (name, number, type) => ({ name, number, label: Label.OPTIONAL, ...describeType(type, message, kinds) });
  const nestedType = messagesOf(message).map((nested) => describeMessage(nested, kinds));
  const fields = message.fieldsArray.filter((field) => !field.declaringField);
  const field = fields.map(({ name, id, type, keyType, repeated, partOf }) => {
    if (keyType) {
      const entry = `${name.replace(/(?:^|_+)(.?)/g, (_, letter) => letter.toUpperCase())}Entry`;
      const pair = [describe("key", 1, keyType), describe("value", 2, type)];
      nestedType.push({ name: entry, field: pair, options: { mapEntry: true } });
      return { name, number: id, label: Label.REPEATED, type: FieldType.MESSAGE, typeName: `${message.fullName}.${entry}` };
    }
    const descriptor = describe(name, id, type);
    if (repeated) descriptor.label = Label.REPEATED;
    if (partOf) descriptor.oneofIndex = message.oneofsArray.indexOf(partOf);
    return descriptor;
  });
  const oneofDecl = message.oneofsArray.map(({ name }) => ({ name }));
  const options = { mapEntry: message.options?.map_entry === true };
  const extension = describeExtensions(message, kinds);
  return { name: message.name, field, extension, oneofDecl, options, nestedType, enumType: describeEnums(message) };
}

/** Returns the descriptors of the root file and its imports. `sources` has the text of each file by its import path. */
function describeFiles(sources) {
  const files = new Map();
  const kinds = new Map();
  let declarations = 0;
  function declare(scope) {
    checkName(scope.fullName.slice(".".length));
    for (const child of scope.nestedArray ?? []) {
      if (child instanceof parser.Enum) kinds.set(child.fullName, FieldType.ENUM);
      if (child instanceof parser.Type) kinds.set(child.fullName, child.group ? FieldType.GROUP : FieldType.MESSAGE);
      declare(child);
    }
  }
  function declareWellKnown({ kind, typeName, nestedMessages = [], nestedEnums = [] }) {
    kinds.set(`.${typeName}`, kind === "enum" ? FieldType.ENUM : FieldType.MESSAGE);
    [...nestedMessages, ...nestedEnums].forEach(declareWellKnown);
  }
  function addWellKnown({ proto, dependencies, messages, enums }) {
    dependencies.forEach(addWellKnown);
    [...messages, ...enums].forEach(declareWellKnown);
    files.set(proto.name, proto);
  }
  function add(name) {
    if (files.has(name)) return;
    const known = WELL_KNOWN_FILES.find((file) => file.proto.name === name);
    if (known) return addWellKnown(known);
    const source = sources.get(name);
    // Removing the source ends a cycle of imports.
    if (!sources.delete(name)) throw new Error(`import '${name}' not found`);
    // A number or a comment follows the equals sign of a declaration.
    declarations += source.match(/\{|=\s*[-\d/]/g)?.length ?? 0;
    if (declarations > DECLARATIONS_MAX) throw new Error("it is too large for the console; use `corelog consume`");
    const parsed = parser.parse(source, { keepCase: true });
    const dependency = [...(parsed.imports ?? []), ...(parsed.weakImports ?? [])];
    dependency.forEach(add);
    const scope = parsed.package ? parsed.root.define(parsed.package) : parsed.root;
    declare(scope);
    const syntax = scope.nestedArray.some((child) => child._edition === "proto3") ? "proto3" : "proto2";
    const messageType = messagesOf(scope).map((message) => describeMessage(message, kinds));
    const extension = describeExtensions(scope, kinds);
    files.set(name, { name, package: parsed.package, syntax, dependency, messageType, extension, enumType: describeEnums(scope) });
  }
  add(ROOT_FILE);
  return create(FileDescriptorSetSchema, { file: [...files.values()] });
}

/** Reads the path to a message's type: a length, and an index for each level. An empty path is the first message. */
function readMessageType(reader, file) {
  const length = reader.sint32();
  let type = file.messages[length === 0 ? 0 : reader.sint32()];
  for (let level = 1; type && level < length; level++) {
    // An index counts the messages in the text, including a map entry that is written out. `nestedMessages` omits those.
    const declared = type.proto.nestedType[reader.sint32()];
    type = type.nestedMessages.find(({ name }) => name === declared?.name);
  }
  if (!type || length < 0) throw new Error("the schema has no message with this index");
  return type;
}

/** Returns the function that decodes data of `schema`. */
export function compile(schema) {
  const references = schema.references.map(({ name, definition }) => [name, definition]);
  const sources = new Map([...references, [ROOT_FILE, schema.definition]]);
  const registry = createFileRegistry(describeFiles(sources));
  const emptyLength = ({ fields = [] }) => fields.reduce((sum, field) => sum + field.name.length + 8, 2);
  const expansion = [...registry].reduce((widest, type) => Math.max(widest, emptyLength(type)), 0) / 2;
  return (data) => {
    if (data.length * expansion > EXPANDED_LENGTH_MAX) throw new Error("it is too large for the console; use `corelog consume`");
    const reader = new BinaryReader(data);
    const type = readMessageType(reader, registry.getFile(ROOT_FILE));
    const message = fromBinary(type, data.subarray(reader.pos));
    return stringify(toJson(type, message, { registry, useProtoFieldName: true, alwaysEmitImplicit: true }));
  };
}
