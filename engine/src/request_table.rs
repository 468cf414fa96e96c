//! The tables that declare the requests of each subsystem.
//!
//! A request is one row of its subsystem's [`requests!`] table, and one arm of that subsystem's handler. The row has all that the
//! rest of the broker needs to know: the encoding between brokers, the type of the response, and the [`Rules`].

/// A request, paired with the type of its response.
pub trait Operation {
    /// The enum of all requests to the same subsystem.
    type Action: Table;
    /// The result of a successful request.
    type Response;

    /// Wraps the request for its way to a core.
    fn into_action(self) -> Self::Action;

    /// Unwraps the response, or returns `None` if a peer has responded to another kind of request.
    fn response(response: <Self::Action as Table>::Responses) -> Option<Self::Response>;
}

/// The enum of all requests to one subsystem.
pub trait Table {
    /// The enum of their responses.
    type Responses;
}

/// Whether a request may be sent again when its outcome is unknown, as after a timeout or a leader change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetrySafety {
    /// It changes nothing, so the sender may also stop waiting for its response.
    ReadOnly,
    /// Repeating it does no harm.
    Idempotent,
    /// It could take effect twice.
    Never,
}

/// How a broker treats a request.
#[derive(Clone, Copy, Debug)]
pub struct Rules<A> {
    /// What the principal must be allowed to do.
    pub access: A,
    /// Whether the request may be sent again.
    pub retry: RetrySafety,
}

/// How a broker treats a request to a state machine that may also respond while its log cannot commit.
#[derive(Clone, Copy, Debug)]
pub struct LogRules<A> {
    /// What the principal must be allowed to do.
    pub access: A,
    /// Whether the request may be sent again.
    pub retry: RetrySafety,
    /// Whether the request is rejected while the log accepts no writes, for example because it has too few replicas.
    pub needs_writable_log: bool,
}

/// Declares an enum of requests, an enum of their responses, and the rules of each request.
///
/// ```text
/// #[n(3)] ListPaused(#[n(0)] from: Offset, #[n(1)] limit: u32) -> Vec<PausedKey> { access: ..., retry: ... }
/// ```
///
/// This row yields the variant `ListPaused` of both enums, and a struct `ListPaused(Offset, u32)` that implements [`Operation`].
/// The braces hold the fields of the table's rules, and may use the arguments. The numbers are part of the peer protocol, and are
/// never changed or reused.
///
/// - With `as Type` after a single argument, that existing type implements [`Operation`], and no struct is declared.
/// - With `like Other` in place of `-> Type`, the request has the response of `Other`, so that the two can share a handler.
macro_rules! requests {
    (
        $(#[$action_attribute:meta])*
        pub enum $action:ident: $rules:ident<$access:ty>;
        $(#[$responses_attribute:meta])*
        pub enum $responses:ident;
        $(
            $(#[doc = $doc:literal])*
            #[n($number:tt)]
            $name:ident $(($(#[n($index:tt)] $argument:ident: $type:ty),*))? $(as $existing:ident)?
            $(like $other:ident)? $(-> $response:ty)? { $($rule:tt)* }
        )*
    ) => {
        $(#[$action_attribute])*
        #[derive(Clone, Debug, Encode, Decode)]
        pub enum $action {
            $($(#[doc = $doc])* #[n($number)] $name $(($(#[n($index)] $type),*))?,)*
        }

        $(#[$responses_attribute])*
        #[derive(Clone, Debug, Encode, Decode)]
        pub enum $responses {
            $($(
                #[doc = concat!("The response to [`", stringify!($action), "::", stringify!($name), "`].")]
                #[n($number)]
                $name(#[n(0)] $response),
            )?)*
        }

        impl $crate::request_table::Table for $action {
            type Responses = $responses;
        }

        impl $action {
            /// How a broker treats this request.
            #[inline]
            #[allow(unused_variables, reason = "most rules do not depend on the arguments")]
            pub fn rules(&self) -> $rules<$access> {
                match self {
                    $(Self::$name $(($($argument),*))? => $rules { $($rule)* },)*
                }
            }
        }

        $($crate::request_table::operation! {
            [$($existing)?] $(#[doc = $doc])* $action::$name $(($($argument: $type),*))? {
                $(
                    type Response = $response;

                    fn response(response: $responses) -> Option<$response> {
                        match response {
                            $responses::$name(response) => Some(response),
                            _ => None,
                        }
                    }
                )?
                $(
                    type Response = <$other as $crate::request_table::Operation>::Response;

                    fn response(response: $responses) -> Option<Self::Response> {
                        <$other as $crate::request_table::Operation>::response(response)
                    }
                )?
            }
        })*
    };
}

/// Implements [`Operation`] for one row of [`requests!`]: for a new struct, or for the type in brackets.
macro_rules! operation {
    ([] $(#[$doc:meta])* $action:ident::$name:ident $(($($argument:ident: $type:ty),*))? { $($response:tt)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name $(($(pub $type),*))?;

        impl $crate::request_table::Operation for $name {
            type Action = $action;
            $($response)*

            fn into_action(self) -> $action {
                let Self $(($($argument),*))? = self;
                $action::$name $(($($argument),*))?
            }
        }
    };
    ([$existing:ident] $(#[$doc:meta])* $action:ident::$name:ident($argument:ident: $type:ty) { $($response:tt)* }) => {
        impl $crate::request_table::Operation for $existing {
            type Action = $action;
            $($response)*

            fn into_action(self) -> $action {
                $action::$name(self.into())
            }
        }
    };
}

pub(crate) use {operation, requests};
