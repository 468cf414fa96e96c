//! The rows that declare settings, and the conversion of stored text to a row's type.
//!
//! | part | meaning |
//! | --- | --- |
//! | the comment, on one line | the description in the reference and in both APIs |
//! | `Variant("name") = domain` | the name, the valid values and the default |
//! | `get method: type` | a method that returns the value or the default |
//! | `if_set method: type` | a method that returns `None` unless the setting is set, for one that overrides another |
//! | `at_level method: type` | like `get`, for a group setting whose default depends on the feature level |
//! | `field name: type` | no method, because the value is in a field |
//!
//! The last part is absent if the setting has no effect, or if code of its own reads it.

use super::Domain;

/// The type of a setting. A conversion returns `None` for a value that the type cannot hold.
pub(super) trait Value<'a>: Sized {
    fn from_integer(_: i64) -> Option<Self> {
        None
    }

    fn from_text(_: &'a str) -> Option<Self> {
        None
    }
}

impl Domain {
    /// Converts a normalized value, or the default. A test checks that the type of each row holds its whole domain.
    #[inline(always)]
    pub(super) fn read<'a, T: Value<'a>>(self, stored: Option<&'a str>) -> T {
        let value = match (self, stored) {
            (Self::Integer { default, .. }, None) => T::from_integer(default),
            (Self::Integer { .. }, Some(text)) => text.parse().ok().and_then(T::from_integer),
            _ => T::from_text(stored.unwrap_or_else(|| self.default_text())),
        };
        value.unwrap_or_else(|| unreachable!("{stored:?} of {self:?} does not fit its type"))
    }
}

/// `None` stands for a negative number, which means "no limit", or for empty text.
impl<'a, T: Value<'a>> Value<'a> for Option<T> {
    fn from_integer(number: i64) -> Option<Self> {
        match number {
            ..0 => Some(None),
            _ => T::from_integer(number).map(Some),
        }
    }

    fn from_text(text: &'a str) -> Option<Self> {
        match text {
            "" => Some(None),
            _ => T::from_text(text).map(Some),
        }
    }
}

impl<'a> Value<'a> for &'a str {
    fn from_text(text: &'a str) -> Option<Self> {
        Some(text)
    }
}

macro_rules! primitives {
    ($method:ident($input:ty) with $convert:ident: $($type:ty),*) => {$(
        impl Value<'_> for $type {
            fn $method(input: $input) -> Option<Self> {
                input.$convert().ok()
            }
        }
    )*};
}

primitives!(from_integer(i64) with try_into: i32, i64, u32, u64, usize);
primitives!(from_text(&str) with parse: bool, f64);

/// Names the variants of an enum. In the domain `Choice(NAMES)`, the first is the default.
macro_rules! choices {
    ($type:ident: $($variant:ident = $name:literal),*) => {
        impl $type {
            /// The names of all variants.
            pub const NAMES: &[&str] = &[$($name),*];

            /// The name in settings and in responses.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }

        impl Value<'_> for $type {
            fn from_text(text: &str) -> Option<Self> {
                match text { $($name => Some(Self::$variant),)* _ => None }
            }
        }
    };
}

/// Declares the enum `$setting`, and the methods of `$owner`, which stores the values.
macro_rules! rows {
    ($(#[$doc:meta])* $setting:ident in $owner:ident; $(
        #[doc = $text:literal]
        $variant:ident($name:expr) = $domain:expr $(, $access:ident $method:ident: $type:ty)?;
    )*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $setting {
            $(#[doc = $text] $variant,)*
        }

        impl $setting {
            /// All settings.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The configuration key.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The setting with the given key.
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|setting| setting.name() == name)
            }

            /// The type reported by DescribeConfigs.
            pub const fn kind(self) -> super::SettingKind {
                self.domain().kind()
            }

            /// The valid values.
            #[inline(always)]
            pub const fn domain(self) -> Domain {
                match self { $(Self::$variant => $domain,)* }
            }

            /// The description shown to administrators.
            pub const fn documentation(self) -> &'static str {
                match self { $(Self::$variant => $text.trim_ascii_start(),)* }
            }

            /// The debug form of a value in the row's type, if it has one.
            #[cfg(test)]
            pub(super) fn typed(self, stored: Option<&str>) -> Option<String> {
                match self {
                    $($(Self::$variant => Some(alloc::format!("{:?}", self.domain().read::<$type>(stored))),)?)*
                    _ => None,
                }
            }
        }

        impl $owner {
            $($(rows!($access $method: $type, $setting::$variant, $text);)?)*
        }
    };
    (field $($row:tt)*) => {};
    (get $method:ident: $type:ty, $setting:expr, $text:literal) => {
        #[doc = $text]
        pub fn $method(&self) -> $type {
            $setting.domain().read(self.stored($setting))
        }
    };
    (if_set $method:ident: $type:ty, $setting:expr, $text:literal) => {
        #[doc = $text]
        pub fn $method(&self) -> Option<$type> {
            self.stored($setting).map(|text| $setting.domain().read(Some(text)))
        }
    };
    (at_level $method:ident: $type:ty, $setting:expr, $text:literal) => {
        #[doc = $text]
        pub fn $method(&self, level: FeatureLevel) -> $type {
            $setting.domain().read(self.stored_at($setting, level))
        }
    };
}

pub(super) use {choices, rows};
