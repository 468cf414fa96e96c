// Converts Avro data to JSON with avsc. The broker has simplified the schema.
//
// avsc compiles records and union branches with `new Function`, which the page's policy forbids, and it trusts the
// lengths in the data. This module replaces those methods. They are private, so check them when avsc is upgraded.

import { Buffer, Type, builtins, utils } from "../../vendor/avro.js";
import { stringify } from "./limits.js";

/** Limits the records, arrays, maps and scalars of one message. A few bytes can declare an array of any length. */
const VALUES_MAX = 500_000;
/** A decimal with more bytes or a larger scale is shown as bytes. */
const DECIMAL_SIZE_MAX = 100;

const { ArrayType, FloatType, LogicalType, LongType, RecordType, WrappedUnionType } = builtins;

function checkRoomFor(tap, count) {
  tap.values ??= 0;
  // An overlong count is NaN.
  if (!(tap.values + count <= VALUES_MAX)) throw new Error(`the message has more than ${VALUES_MAX} values`);
}

// Older versions of Avro did not check field names and symbols.
utils.isValidName = () => true;
Type.prototype._createBranchConstructor = () => null;
Object.assign(RecordType.prototype, {
  _createConstructor: () => null,
  _createSkipper: () => null,
  _createWriter: () => null,
  _createChecker: () => null,
  _createReader: () => RecordType.prototype._read,
  _read(tap) {
    return Object.fromEntries(this.fields.map((field) => [field.name, field.type._read(tap)]));
  },
});
WrappedUnionType.prototype._read = function (tap) {
  const type = this.types[tap.readLong()];
  if (!type) throw new Error("the union has no such branch");
  return type._read(tap);
};
const readArray = ArrayType.prototype._read;
ArrayType.prototype._read = function (tap) {
  // The library allocates the declared length before it reads an item.
  const start = tap.pos;
  checkRoomFor(tap, Math.abs(tap.readLong()));
  tap.pos = start;
  return readArray.call(this, tap);
};
// The library rejects longs above 2^53, and widens floats, so that 0.1 becomes 0.10000000149011612.
LongType.prototype._read = (tap) => tap.unpackLongBytes().readBigInt64LE();
FloatType.prototype._read = (tap) => {
  const value = tap.readFloat();
  const candidates = [6, 7, 8, 9].map((digits) => Number(value.toPrecision(digits)));
  return candidates.find((candidate) => Math.fround(candidate) === value) ?? value;
};
for (const { prototype } of Object.values(builtins)) {
  // These only wrap the value of another type.
  if (prototype === WrappedUnionType.prototype || prototype === LogicalType.prototype) continue;
  const read = prototype._read;
  prototype._read = function (tap) {
    checkRoomFor(tap, 1);
    tap.values++;
    const value = read.call(this, tap);
    if (!tap.isValid()) throw new Error("the data ends early");
    return value;
  };
}

class DecimalType extends LogicalType {
  constructor(schema, options) {
    super(schema, options);
    this.scale = schema.scale;
  }

  _fromValue(bytes) {
    if (Math.max(bytes.length, this.scale) > DECIMAL_SIZE_MAX) return bytes;
    const unscaled = BigInt.asIntN(bytes.length * 8, BigInt(`0x0${bytes.toString("hex")}`));
    const [sign, magnitude] = unscaled < 0 ? ["-", -unscaled] : ["", unscaled];
    const digits = String(magnitude).padStart(this.scale + 1, "0");
    return sign + (this.scale > 0 ? `${digits.slice(0, -this.scale)}.${digits.slice(-this.scale)}` : digits);
  }
}

class UuidType extends LogicalType {
  _fromValue(bytes) {
    return bytes.toString("hex").replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  }
}

/** Returns the function that decodes data of `schema`. */
export function compile(schema) {
  const options = { registry: Object.create(null), wrapUnions: true, logicalTypes: { decimal: DecimalType, uuid: UuidType } };
  const parse = ({ definition }) => Type.forSchema(JSON.parse(definition), options);
  schema.references.forEach(parse);
  const type = parse(schema);
  // The serializers write a value of the type `bytes` without its length.
  return (data) => stringify(type.typeName === "bytes" ? Buffer.from(data) : type.fromBuffer(Buffer.from(data)));
}
