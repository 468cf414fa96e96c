//! Builds the HTTP clients of a store. One that uses no TLS needs no CA certificates.

use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientConfigKey, ClientOptions};

use crate::options::is_true;

/// Builds the clients for the store and for the source of its credentials.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connector {
    /// Whether the endpoint of the store is known to use HTTPS.
    pub has_https_endpoint: bool,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options: &ClientOptions| ReqwestConnector::default().connect(options);
        connect(options).or_else(|_| {
            // The library fails on a system without certificates, whatever the URL. Any other error occurs again.
            let trusts_nobody = connect(&options.clone().with_no_system_certificates(true))?;
            let allow_http = options.get_config_value(&ClientConfigKey::AllowHttp);
            if !self.has_https_endpoint && allow_http.is_some_and(|value| is_true(&value)) {
                return Ok(trusts_nobody);
            }
            Err(object_store::Error::Generic {
                store: "TLS",
                source: "HTTPS needs CA certificates, and none were found; install ca-certificates, or set SSL_CERT_FILE to a PEM file".into(),
            })
        })
    }
}
