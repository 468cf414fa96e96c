//! The structures that a message may contain as null.

use crate::error::DecodeError;
use crate::layout::Layout;
use crate::messages::{HeartbeatAssignment, TopicPartitionsCursor};
use crate::primitives::{Encoding, Reader, Value, Writer};

/// A nullable struct is preceded by a presence byte.
macro_rules! nullable_structures {
    ($($name:ident),*) => {$(
        impl Value for Option<$name> {
            const LAYOUT: Layout = $name::LAYOUT;

            fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError> {
                if nullable && reader.read_i8()? < 0 {
                    return Ok(None);
                }
                $name::read(reader, encoding, false).map(Some)
            }

            fn write(&self, writer: &mut Writer, encoding: Encoding, nullable: bool) {
                if nullable {
                    writer.write_i8(if self.is_some() { 1 } else { -1 });
                }
                match self {
                    None if nullable => {}
                    None => $name::default().write(writer, encoding, false),
                    Some(value) => value.write(writer, encoding, false),
                }
            }

            fn heap_bytes(&self) -> usize {
                self.as_ref().map_or(0, Value::heap_bytes)
            }
        }
    )*};
}

nullable_structures!(HeartbeatAssignment, TopicPartitionsCursor);
