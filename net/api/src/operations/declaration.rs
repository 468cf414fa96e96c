//! What the declaration of an operation states, and the items that are derived from it.

use super::Route;
use crate::operation::{JSON, OCTET_STREAM, TEXT_PLAIN};
use crate::parameter::{InvalidTarget, Target};

/// What a broker needs to know about an operation before it calls the handler.
#[derive(Debug)]
pub struct RouteSpec {
    /// The name of the client's function and of the handler, the metric label and the OpenAPI operation id.
    pub label: &'static str,
    /// The method, in upper case.
    pub method: &'static str,
    /// The path template. A segment in braces matches any value.
    pub path: &'static str,
    /// `None` if the request has no body.
    pub body: Option<BodyKind>,
    pub priority: Priority,
    pub memory: Memory,
    pub quota: Quota,
    /// Parses the parameters of a request that matches `path`.
    pub parse: fn(&mut Target<'_>) -> Result<Route, InvalidTarget>,
}

/// Determines the media types and the size limit of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyKind {
    Json,
    /// A merge patch, in which null restores the default value (RFC 7396).
    Patch,
    /// JSON messages, or the raw payload of one message.
    Publish,
    /// The messages and offsets of a transaction.
    Transaction,
    /// A large payload. Any media type is accepted.
    Object,
}

/// Whether a request is served when a core has run out of connections or memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// It is served, so that operators can act and consumers can finish their work.
    Admin,
    /// It adds load, and is subject to both limits.
    Data,
}

/// The memory that is reserved for the stored state that a request reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// None in advance. The state is small, or the handler reserves memory once it has counted the entries.
    Entries,
    /// Like `Entries`, from the pool for consumers, who then do not compete with listings.
    Records,
    /// One page, before the handler runs. Its size is that of the [`Page`](crate::Page) parameter, or the default.
    Page,
    /// The largest state that has no pages, before the handler runs.
    Unpaged,
}

/// The quotas of its tenant that a request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// CPU time only.
    Cpu,
    /// CPU time, ingress and storage.
    Publish,
    /// Like `Publish` with a body, and like `ProducerId` without one.
    Transaction,
    /// CPU time and egress.
    Fetch,
    /// CPU time and the rate of new producer ids.
    ProducerId,
    /// The request may be delayed, but is not rejected, because a member would lose its partitions.
    Essential,
    /// None. A tenant that has reached a quota must be able to inspect and reduce its usage, and a rejected
    /// settlement would cause a redelivery, and thus more load.
    Exempt,
    /// `Exempt` for operators and monitors, whose scrapes must not fail because the tenant `default` has reached a
    /// quota, and `Cpu` for other users.
    Monitoring,
}

impl RouteSpec {
    /// `OPTIONS`, which every path supports.
    pub(crate) const OPTIONS: Self = Self {
        label: "options",
        method: "OPTIONS",
        path: "*",
        body: None,
        priority: Priority::Admin,
        memory: Memory::Entries,
        quota: Quota::Cpu,
        parse: |_| unreachable!("the router resolves OPTIONS itself"),
    };

    /// The accepted media types of the body. Empty if the request has none.
    pub const fn media_types(&self) -> &'static [&'static str] {
        match self.body {
            None => &[],
            Some(BodyKind::Json | BodyKind::Transaction) => &[JSON],
            Some(BodyKind::Patch) => &[JSON, "application/merge-patch+json"],
            Some(BodyKind::Publish) => &[JSON, OCTET_STREAM, TEXT_PLAIN],
            Some(BodyKind::Object) => &[OCTET_STREAM],
        }
    }
}

/// The type in which a client passes a parameter.
macro_rules! argument {
    (String) => {
        &str
    };
    (u32) => {
        u32
    };
    (u64) => {
        u64
    };
    ($other:ident) => {
        &$other
    };
}
pub(crate) use argument;

/// `Some` of its argument, or `None` without one.
macro_rules! optional {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}
pub(crate) use optional;

/// Derives the client's functions, `Route`, `ROUTES`, `match_route!` and the OpenAPI entries from the declarations.
macro_rules! operations {
    ($(
        #[doc = $summary:literal]
        $variant:ident: $method:ident $path:literal {
            call: $label:ident $((
                $($name:ident: $type:ident),* $(,)? $([$option:ident: $option_type:ident])?
            ))?,
            $(body: $body:ident($request:ty), $(repeatable_if: $is_repeatable:path,)?)?
            response: $status:literal $response:ty,
            priority: $priority:ident, memory: $memory:ident, quota: $quota:ident,
            $(document: [$($document:tt)*],)?
        }
    )*) => {
        use $crate::operations::declaration::{BodyKind, Memory, Priority, Quota, RouteSpec, argument, optional};
        use $crate::operation::Operation;
        use $crate::parameter::{Parameter, Query};

        $(
            #[doc = $summary]
            #[doc = concat!("\n\n`", stringify!($method), " ", $path, "`")]
            pub fn $label($($($name: argument!($type),)*)? $(request: &$request)?) -> Operation<$response> {
                Operation::new(stringify!($method), $path)
                    $($(.with_argument(stringify!($name), $name))*)?
                    $(.with_body::<$request>(request) $(.repeatable_if($is_repeatable(request)))?)?
            }
        )*

        /// An operation with its path and query parameters, as a broker receives it.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Route {
            $($variant $({ $($name: $type,)* $($option: $option_type)? })?,)*
            /// `OPTIONS` on any path, with the value of the `allow` header.
            Options { allow: &'static str },
        }

        /// All operations, except the implicit `HEAD` and `OPTIONS`.
        pub static ROUTES: &[RouteSpec] = &[$(RouteSpec {
            label: stringify!($label),
            method: stringify!($method),
            path: $path,
            body: optional!($(BodyKind::$body)?),
            priority: Priority::$priority,
            memory: Memory::$memory,
            quota: Quota::$quota,
            parse: |_target| Ok(Route::$variant $({
                $($name: Parameter::parse(_target, stringify!($name))?,)*
                $($option: Parameter::parse(_target, stringify!($option))?)?
            })?),
        }),*];

        /// The position of each operation in [`ROUTES`].
        enum Position {
            $($variant),*
        }

        impl Route {
            /// The declaration of the operation.
            pub fn spec(&self) -> &'static RouteSpec {
                match self {
                    $(Self::$variant { .. } => &ROUTES[Position::$variant as usize],)*
                    Self::Options { .. } => &RouteSpec::OPTIONS,
                }
            }

            /// The name that the path has in place of `{parameter}`, if any.
            pub fn path_name(&self, parameter: &str) -> Option<&str> {
                match self {
                    $($($(Self::$variant { $name, .. } if parameter == stringify!($name) => $name.as_name(),)*)?)*
                    _ => None,
                }
            }

            /// The requested number of entries, if the operation has a [`Page`] parameter.
            pub fn page_size(&self) -> Option<usize> {
                match self {
                    $($($(Self::$variant { $option, .. } => $option.page_size(),)?)?)*
                    _ => None,
                }
            }
        }

        /// Matches a `&Route`, and evaluates `call!(name(parameter parameter ...))` with the name of its operation and references to
        /// its parameters. The name of `OPTIONS` is `options`.
        #[macro_export]
        macro_rules! match_route {
            ($route:expr, $call:ident) => {
                match $route {
                    $($crate::operations::Route::$variant $({ $($name,)* $($option)? })? => {
                        $call!($label($($($name)* $($option)?)?))
                    })*
                    $crate::operations::Route::Options { allow } => $call!(options(allow)),
                }
            };
        }

        /// The OpenAPI entries of all operations.
        #[cfg(feature = "openapi")]
        pub fn openapi_entries() -> Vec<openapi::Entry> {
            vec![$(
                openapi::Entry::new(&ROUTES[Position::$variant as usize], $summary)
                    $($(.parameter::<$type>())* $(.parameter::<$option_type>())?)?
                    $(.request::<$request>())?
                    .response::<$response>($status)
                    $(.$($document)*)?
            ),*]
        }
    };
}
pub(crate) use operations;
