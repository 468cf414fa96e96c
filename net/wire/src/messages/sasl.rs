//! Authentication: SaslHandshake, SaslAuthenticate.

use bytes::Bytes;

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

structures! {
    /// Chooses a mechanism (KIP-43).
    SaslHandshakeRequest {
        mechanism: WireString [0..];
    }

    /// Reports whether the mechanism is enabled.
    SaslHandshakeResponse {
        error_code: ErrorCode [0..];
        /// The enabled mechanisms. Also included on success, because clients read them.
        mechanisms: Vec<WireString> [0..];
    }

    /// A client message in the SASL exchange (KIP-152).
    SaslAuthenticateRequest {
        auth_bytes: Bytes [0..];
    }

    /// A server message in the SASL exchange.
    SaslAuthenticateResponse {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        auth_bytes: Bytes [0..];
        session_lifetime_ms: i64 [1..];
    }
}
