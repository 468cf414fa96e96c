//! Strict, bounded parsing of JSON bodies. Strings without escapes are borrowed from the input.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor};

use super::problem::Problem;

/// Base64 (RFC 4648, section 4). Padding is written when encoding and optional when decoding.
pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Parses a JSON body. An empty body is treated as an empty object, so a bare `curl -X POST` works
/// if no field is required.
///
/// # Errors
///
/// 400 with the position and reason for invalid JSON, unknown or duplicate fields, wrong types,
/// lists over their limits, or trailing data.
pub fn parse_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    let body = if body.trim_ascii().is_empty() {
        b"{}".as_slice()
    } else {
        body
    };
    // serde would also accept a struct written as an array of its fields.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::invalid(
            "line 1: request body must be a JSON object; send a raw payload as application/octet-stream",
        ));
    }
    serde_json::from_slice(body).map_err(|error| Problem::invalid(error.to_string()))
}

/// Defines the JSON form of an engine enum, with conversions in both directions.
macro_rules! json_enum {
    ($name:ident: $engine:ident { $($variant:ident),* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
        #[cfg_attr(test, derive(utoipa::ToSchema), schema(as = $engine))]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "the engine documents the variants")]
        pub enum $name { $($variant),* }

        impl From<$name> for $engine {
            fn from(name: $name) -> Self {
                match name { $($name::$variant => Self::$variant),* }
            }
        }

        impl From<$engine> for $name {
            fn from(value: $engine) -> Self {
                match value { $($engine::$variant => Self::$variant),* }
            }
        }
    };
}
pub(super) use json_enum;

/// A JSON string, borrowed from the body unless it had escapes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text<'a>(pub Cow<'a, str>);

/// A string field that distinguishes an absent value from null.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Field<'a> {
    /// The field is omitted.
    #[default]
    Absent,
    /// `null`.
    Null,
    /// A string.
    Text(Text<'a>),
}

impl<'de: 'a, 'a> Deserialize<'de> for Text<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextVisitor<'a>(PhantomData<Text<'a>>);
        impl<'de: 'a, 'a> Visitor<'de> for TextVisitor<'a> {
            type Value = Text<'a>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }
            fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
                Ok(Text(Cow::Borrowed(text)))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
                Ok(Text(Cow::Owned(text.to_owned())))
            }
            fn visit_string<E: Error>(self, text: String) -> Result<Self::Value, E> {
                Ok(Text(Cow::Owned(text)))
            }
        }
        deserializer.deserialize_str(TextVisitor(PhantomData))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Field<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct FieldVisitor<'a>(PhantomData<Field<'a>>);
        impl<'de: 'a, 'a> Visitor<'de> for FieldVisitor<'a> {
            type Value = Field<'a>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or null")
            }
            fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
                Ok(Field::Null)
            }
            fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
                Ok(Field::Null)
            }
            fn visit_some<D: Deserializer<'de>>(
                self,
                deserializer: D,
            ) -> Result<Self::Value, D::Error> {
                Text::deserialize(deserializer).map(Field::Text)
            }
        }
        deserializer.deserialize_option(FieldVisitor(PhantomData))
    }
}

/// An error in a field pair such as `payload` and `payload_base64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BytesFieldError {
    BothPresent,
    InvalidBase64,
}

/// Decodes a value that is given either as plain text or as base64.
pub(super) fn decode_bytes_field<'f>(
    plain: &'f Field<'_>,
    base64: &'f Field<'_>,
) -> Result<DecodedField<'f>, BytesFieldError> {
    match (plain, base64) {
        (Field::Absent, Field::Absent) => Ok(DecodedField::Absent),
        (Field::Null, Field::Absent) | (Field::Absent, Field::Null) => Ok(DecodedField::Null),
        (Field::Text(text), Field::Absent) => {
            Ok(DecodedField::Bytes(Cow::Borrowed(text.0.as_bytes())))
        }
        (Field::Absent, Field::Text(text)) => BASE64
            .decode(text.0.as_bytes())
            .map(|bytes| DecodedField::Bytes(Cow::Owned(bytes)))
            .map_err(|_| BytesFieldError::InvalidBase64),
        _ => Err(BytesFieldError::BothPresent),
    }
}

/// A [`Field`] decoded to bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DecodedField<'a> {
    Absent,
    Null,
    Bytes(Cow<'a, [u8]>),
}

impl DecodedField<'_> {
    /// Returns the bytes, or `None` if the field is null or absent.
    pub(super) fn as_deref(&self) -> Option<&[u8]> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Absent | Self::Null => None,
        }
    }
}

/// Deserializes a list of at most `MAX` elements, for use with `#[serde(deserialize_with)]`. Fails
/// at the first excess element, which bounds memory use regardless of the body size.
pub(super) fn bounded<'de, D, T, const MAX: usize>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct ListVisitor<T, const MAX: usize>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for ListVisitor<T, MAX> {
        type Value = Vec<T>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of at most {MAX} elements")
        }
        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut elements = Vec::new();
            while let Some(element) = list.next_element()? {
                if elements.len() == MAX {
                    return Err(A::Error::custom(format_args!(
                        "more than {MAX} elements in a list"
                    )));
                }
                elements.push(element);
            }
            Ok(elements)
        }
    }
    deserializer.deserialize_seq(ListVisitor::<T, MAX>(PhantomData))
}

/// Like [`bounded`], for a list that may be null or, with `#[serde(default)]`, absent.
pub(super) fn bounded_option<'de, D, T, const MAX: usize>(
    deserializer: D,
) -> Result<Option<Vec<T>>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct OptionVisitor<T, const MAX: usize>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for OptionVisitor<T, MAX> {
        type Value = Option<Vec<T>>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of at most {MAX} elements or null")
        }
        fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }
        fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }
        fn visit_some<D: Deserializer<'de>>(
            self,
            deserializer: D,
        ) -> Result<Self::Value, D::Error> {
            bounded::<D, T, MAX>(deserializer).map(Some)
        }
    }
    deserializer.deserialize_option(OptionVisitor::<T, MAX>(PhantomData))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[derive(Debug, Default, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Sample<'a> {
        #[serde(borrow, default)]
        text: Field<'a>,
        #[serde(borrow, default)]
        text_base64: Field<'a>,
        #[serde(default, deserialize_with = "bounded::<_, _, 3>")]
        list: Vec<u32>,
        #[serde(default, deserialize_with = "bounded_option::<_, _, 3>")]
        choice: Option<Vec<u32>>,
    }

    fn error_detail(body: &str) -> String {
        let problem = parse_body::<Sample<'_>>(body.as_bytes()).unwrap_err();
        assert_eq!(problem.status(), 400);
        problem.detail().to_owned()
    }

    #[test]
    fn invalid_json_error_includes_position() {
        for bad in [
            "{",
            "[1]",
            "nul",
            "{}{}",
            "{\"text\":\"\\ud800\"}",
            "\u{feff}{}",
            "{\"text\":1}",
        ] {
            assert!(error_detail(bad).contains("line 1"), "{bad}");
        }
        assert!(parse_body::<Sample<'_>>(b"{\"text\":\"\xff\"}").is_err());
        assert!(error_detail("{\"txet\":\"a\"}").contains("unknown field `txet`"));
        assert!(error_detail("{\"text\":\"a\",\"text\":\"b\"}").contains("duplicate field"));
    }

    #[test]
    fn deep_nesting_is_rejected_without_stack_overflow() {
        let deep = format!("{{\"list\":{}", "[".repeat(1 << 20));
        assert_eq!(
            parse_body::<Sample<'_>>(deep.as_bytes())
                .unwrap_err()
                .status(),
            400
        );
        let deep = "[".repeat(1 << 20);
        assert!(parse_body::<serde_json::Value>(deep.as_bytes()).is_err());
    }

    #[test]
    fn empty_body_parses_as_empty_object() {
        let sample: Sample<'_> = parse_body(b" \n").unwrap();
        assert_eq!(sample.text, Field::Absent);
    }

    #[test]
    fn field_distinguishes_null_and_borrows_unescaped_text() {
        let sample: Sample<'_> = parse_body(br#"{"text":null}"#).unwrap();
        assert_eq!(sample.text, Field::Null);
        let sample: Sample<'_> = parse_body(br#"{"text":"plain"}"#).unwrap();
        assert!(matches!(
            &sample.text,
            Field::Text(Text(Cow::Borrowed("plain")))
        ));
        let sample: Sample<'_> = parse_body(br#"{"text":"a\nb"}"#).unwrap();
        assert!(matches!(&sample.text, Field::Text(Text(Cow::Owned(text))) if text == "a\nb"));
    }

    #[test]
    fn lists_over_limit_are_rejected() {
        let sample: Sample<'_> = parse_body(br#"{"list":[1,2,3],"choice":null}"#).unwrap();
        assert_eq!(sample.list, [1, 2, 3]);
        assert_eq!(sample.choice, None);
        assert!(error_detail(r#"{"list":[1,2,3,4]}"#).contains("more than 3"));
        assert!(error_detail(r#"{"choice":[1,2,3,4]}"#).contains("more than 3"));
    }

    #[test]
    fn bytes_field_accepts_either_text_or_valid_base64() {
        let read = |body: &str| {
            let sample: Sample<'_> = parse_body(body.as_bytes()).unwrap();
            decode_bytes_field(&sample.text, &sample.text_base64).map(|field| match field {
                DecodedField::Bytes(bytes) => Some(bytes.into_owned()),
                _ => None,
            })
        };
        assert_eq!(read("{}"), Ok(None));
        assert_eq!(read(r#"{"text":""}"#), Ok(Some(vec![])));
        assert_eq!(read(r#"{"text_base64":"AP8="}"#), Ok(Some(vec![0, 255])));
        assert_eq!(read(r#"{"text_base64":"AP8"}"#), Ok(Some(vec![0, 255])));
        assert_eq!(
            read(r#"{"text":"a","text_base64":"AP8="}"#),
            Err(BytesFieldError::BothPresent)
        );
        for bad in ["*", "A", "AP8==", "AP 8", "A-_="] {
            let body = format!("{{\"text_base64\":\"{bad}\"}}");
            assert_eq!(read(&body), Err(BytesFieldError::InvalidBase64), "{bad}");
        }
    }
}
