//! Macros that generate message types and their codecs from a schema.
//!
//! ```text
//! Name {
//!     field: Type [versions] null [versions] tag [number] default [value] or reject, text;
//! }
//! ```
//!
//! - `[versions]`: the message versions that contain the field.
//! - `null [versions]`: the versions in which the field is nullable (see [`crate::Value`]).
//! - `tag [number]`: a tagged field. It is omitted if it has its default value, because some
//!   clients cannot skip unknown tags. Declare tags in ascending order.
//! - `default [value]`: the value of an absent field. Defaults to the type's `Default`.
//! - `or reject`: encoding a non-default value fails in versions without the field, because
//!   omitting it would change the meaning of the message. Other fields are silently omitted.
//! - `text`: a string that a request uses once, however many entries it has. It is exempt from
//!   [`crate::NAME_BYTES_MAX`].

/// Defines message structs. See the module documentation for the syntax.
macro_rules! structures {
    ($(
        $(#[$meta:meta])*
        $name:ident { $(
            $(#[$field_meta:meta])*
            $field:ident : $ty:ty [$versions:expr]
                $(null [$null:expr])? $(tag [$tag:literal])? $(default [$default:expr])?
                $(or $reject:ident)? $(, $text:ident)? ;
        )* }
    )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name {
            $(
                #[doc = concat!("In versions `", stringify!($versions), "`"
                    $(, ", null allowed in `", stringify!($null), "`")?
                    $(, ", tag ", $tag)?
                    $(, ", default `", stringify!($default), "`")?, ".")]
                $(#[$field_meta])*
                pub $field: $ty,
            )*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::definition::default_value!($($default)?),)* }
            }
        }

        impl $crate::primitives::Value for $name {
            #[allow(unused_variables)]
            const LAYOUT: $crate::layout::Layout = $crate::layout::Layout::Structure(&[$(
                $crate::layout::Field {
                    name: stringify!($field),
                    layout: &<$ty as $crate::primitives::Value>::LAYOUT,
                    is_present: |version| ($versions).contains(&version),
                    is_nullable: |version| $crate::definition::nullable!(version $(, $null)?),
                    tag: $crate::definition::tag!($($tag)?),
                    is_text: $crate::definition::text!($($text)?),
                },
            )*]);

            fn heap_bytes(&self) -> usize {
                0 $(+ $crate::primitives::Value::heap_bytes(&self.$field))*
            }

            fn fail(&mut self, failure: &$crate::primitives::failure::Failure) -> bool {
                let mut has_code = false;
                $(if ($versions).contains(&failure.version) {
                    has_code |= $crate::definition::fail_field!($field, self.$field, failure);
                })*
                has_code
            }

            #[allow(unused_mut, unused_variables)]
            fn read(
                reader: &mut $crate::primitives::Reader,
                encoding: $crate::primitives::Encoding,
                _: bool,
            ) -> Result<Self, $crate::error::DecodeError> {
                let mut value = Self::default();
                let version = encoding.version;
                $({
                    const TAG: Option<u32> = $crate::definition::tag!($($tag)?);
                    if TAG.is_none() && ($versions).contains(&version) {
                        let nullable = $crate::definition::nullable!(version $(, $null)?);
                        value.$field = $crate::primitives::Value::read(reader, encoding, nullable)?;
                    }
                })*
                if encoding.flexible {
                    reader.read_tagged_fields(|tag, reader| {
                        $({
                            const TAG: Option<u32> = $crate::definition::tag!($($tag)?);
                            if TAG == Some(tag) && ($versions).contains(&version) {
                                let nullable = $crate::definition::nullable!(version $(, $null)?);
                                value.$field =
                                    $crate::primitives::Value::read(reader, encoding, nullable)?;
                                return Ok(true);
                            }
                        })*
                        Ok(false)
                    })?;
                }
                Ok(value)
            }

            #[allow(unused_mut, unused_variables)]
            fn write(
                &self,
                writer: &mut $crate::primitives::Writer,
                encoding: $crate::primitives::Encoding,
                _: bool,
            ) {
                let version = encoding.version;
                let mut tagged_fields = 0;
                $({
                    const TAG: Option<u32> = $crate::definition::tag!($($tag)?);
                    const REJECT: bool = $crate::definition::reject!($($reject)?);
                    let present = ($versions).contains(&version);
                    let is_default = || -> bool {
                        let default: $ty = $crate::definition::default_value!($($default)?);
                        self.$field == default
                    };
                    if TAG.is_none() && present {
                        let nullable = $crate::definition::nullable!(version $(, $null)?);
                        let value = $crate::definition::field_value!($field, self.$field, writer);
                        $crate::primitives::Value::write(value, writer, encoding, nullable);
                    }
                    if REJECT && !present && !is_default() {
                        let field = stringify!($field);
                        writer.reject($crate::error::EncodeError::FieldNotInVersion {
                            field,
                            version,
                        });
                    }
                    if TAG.is_some() && encoding.flexible && present && !is_default() {
                        tagged_fields += 1;
                    }
                })*
                if !encoding.flexible {
                    return;
                }
                writer.write_uvarint(tagged_fields);
                if tagged_fields == 0 {
                    return;
                }
                $({
                    const TAG: Option<u32> = $crate::definition::tag!($($tag)?);
                    if let Some(tag) = TAG && ($versions).contains(&version) {
                        let default: $ty = $crate::definition::default_value!($($default)?);
                        if self.$field != default {
                            let nullable = $crate::definition::nullable!(version $(, $null)?);
                            writer.write_tagged_field(tag, |writer| {
                                $crate::primitives::Value::write(
                                    &self.$field, writer, encoding, nullable,
                                );
                            });
                        }
                    }
                })*
            }
        }

        #[cfg(test)]
        impl $crate::tests::sample::Sample for $name {
            #[allow(unused_variables)]
            fn sample(
                source: &mut $crate::tests::sample::Source,
                version: i16,
                _: bool,
            ) -> Self {
                let mut value = Self::default();
                $(if ($versions).contains(&version) && source.fills(stringify!($field)) {
                    let nullable = $crate::definition::nullable!(version $(, $null)?);
                    value.$field = $crate::tests::sample::Sample::sample(source, version, nullable);
                })*
                value
            }
        }
    )*};
}

macro_rules! default_value {
    () => {
        Default::default()
    };
    ($value:expr) => {
        $value
    };
}

macro_rules! field_value {
    (throttle_time_ms, $value:expr, $writer:ident) => {
        &$writer.throttle_time_ms.unwrap_or($value)
    };
    ($field:ident, $value:expr, $writer:ident) => {
        &$value
    };
}

macro_rules! fail_field {
    (error_code, $value:expr, $failure:ident) => {{
        $value = $failure.code;
        true
    }};
    (error_message, $value:expr, $failure:ident) => {{
        $value = Some($failure.message.clone());
        false
    }};
    ($field:ident, $value:expr, $failure:ident) => {
        $crate::primitives::Value::fail(&mut $value, $failure)
    };
}

macro_rules! text {
    () => {
        false
    };
    (text) => {
        true
    };
}

macro_rules! tag {
    () => {
        None
    };
    ($tag:literal) => {
        Some($tag)
    };
}

macro_rules! reject {
    () => {
        false
    };
    (reject) => {
        true
    };
}

macro_rules! nullable {
    ($version:ident) => {
        false
    };
    ($version:ident, $null:expr) => {
        ($null).contains(&$version)
    };
}

pub(crate) use {default_value, fail_field, field_value, nullable, reject, structures, tag, text};
