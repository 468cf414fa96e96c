//! Decodes the fields of JSON bodies that carry bytes as text or as base64.

use std::borrow::Cow;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use corelog_api::Field;

/// Base64 (RFC 4648, section 4). Padding is written when encoding and optional when decoding.
pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_api::Text;

    use super::*;
    use crate::http::parse_body;

    #[derive(Debug, Default, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Sample<'a> {
        #[serde(borrow, default)]
        text: Field<'a>,
        #[serde(borrow, default)]
        text_base64: Field<'a>,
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
            "{\0}\0",
            "{\"text\":1}",
        ] {
            assert!(error_detail(bad).contains("line 1"), "{bad}");
        }
        assert!(parse_body::<Sample<'_>>("\u{feff}{}".as_bytes()).is_ok());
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
