//! A short form of Kafka messages.

/// Builds a Kafka message from its defaults and the given fields, which are converted with `into`.
#[macro_export]
macro_rules! message {
    ($name:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update, clippy::useless_conversion)]
        let message = $name { $($field: $value.into(),)* ..Default::default() };
        message
    }};
}
