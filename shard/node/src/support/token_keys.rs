//! The thread that loads the JSON Web Key Set and sends it to the cores.
//!
//! A failed load leaves the previous keys in use, so an outage of the issuer does not disconnect clients.

use std::error::Error;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use corelog_net::auth::token::{KEY_SET_BYTES_MAX, TokenPolicy, TokenValidator};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use tokio::sync::watch;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::mesh::{CoreSenders, ToCore};
use crate::settings::{Settings, optional_path};
use crate::support_handles::KeyReloader;

/// Minimum time between loads. Any client can request one by sending a token with an unknown key id.
const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Maximum time until a failed load is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of the latest load.
pub(crate) type LastLoad = watch::Receiver<Result<(), String>>;

struct KeyLoader {
    settings: Settings,
    /// `None` if the key set is a file.
    https: Option<Agent>,
}

/// Starts the thread. An unusable file is an error, but an unreachable URL is not.
pub(crate) fn start(
    settings: &Settings,
    cores: CoreSenders,
) -> Result<(KeyReloader, LastLoad), Box<dyn Error>> {
    let is_url = settings.oauth_jwks.starts_with("https://");
    let loader = KeyLoader {
        settings: settings.clone(),
        https: is_url.then(|| https_client(settings)).transpose()?,
    };
    if !is_url {
        loader.load()?;
    }
    let (sender, requests) = sync_channel(1);
    let (outcomes, last_load) = watch::channel(Ok(()));
    thread::Builder::new()
        .name("jwks".into())
        .spawn(move || loader.run(&requests, &cores, &outcomes))?;
    Ok((KeyReloader::new(sender), last_load))
}

/// Checks that a starting broker would get the keys. For a URL, this is `last_load`.
pub(super) fn check(
    settings: &Settings,
    last_load: Option<&LastLoad>,
) -> Result<(), Box<dyn Error>> {
    if !settings.oauth_jwks.starts_with("https://") {
        let loader = KeyLoader {
            settings: settings.clone(),
            https: None,
        };
        return loader.load().map(drop);
    }
    if optional_path(&settings.oauth_jwks_ca_file).is_some() {
        https_client(settings)?;
    }
    Ok(last_load.map_or(Ok(()), |outcome| outcome.borrow().clone())?)
}

impl KeyLoader {
    fn run(
        &self,
        requests: &Receiver<()>,
        cores: &CoreSenders,
        outcomes: &watch::Sender<Result<(), String>>,
    ) {
        loop {
            let mut interval = Duration::from_millis(self.settings.oauth_jwks_refresh_ms);
            let loaded = self.load().map(Arc::new);
            match &loaded {
                Ok(validator) if validator.key_count() > 0 => {}
                Ok(_) => {
                    tracing::warn!("oauth_jwks has no public signing key; all tokens are rejected")
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to load oauth_jwks; any previous keys stay in use");
                    interval = interval.min(RETRY_INTERVAL);
                }
            }
            let _ = outcomes.send(loaded.as_ref().map(|_| ()).map_err(ToString::to_string));
            let validator = loaded.ok();
            for core in cores {
                let _ =
                    futures_lite::future::block_on(core.send(ToCore::TokenKeys(validator.clone())));
            }
            thread::sleep(RELOAD_INTERVAL_MIN);
            let request = requests.recv_timeout(interval.saturating_sub(RELOAD_INTERVAL_MIN));
            if request == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    }

    fn load(&self) -> Result<TokenValidator, Box<dyn Error>> {
        let settings = &self.settings;
        let source: Box<dyn Read> = match &self.https {
            Some(client) => Box::new(
                client
                    .get(&settings.oauth_jwks)
                    .call()?
                    .into_body()
                    .into_reader(),
            ),
            None => Box::new(File::open(&settings.oauth_jwks)?),
        };
        let document = corelog_text::read(source, KEY_SET_BYTES_MAX as u64)?;
        let policy = TokenPolicy {
            issuer: settings.oauth_issuer.clone(),
            audience: settings.oauth_audience.clone(),
            audience_claim: settings.oauth_audience_claim.clone(),
            subject_claim: settings.oauth_subject_claim.clone(),
        };
        Ok(TokenValidator::new(policy, document.as_bytes())?)
    }
}

/// Trusts the certificates in `ca_file`, which is the value of `setting`, or else those of the operating system.
#[allow(deprecated, reason = "the listeners use the same provider")]
pub(super) fn tls_config(
    setting: &str,
    ca_file: Option<&Path>,
) -> Result<TlsConfig, Box<dyn Error>> {
    let roots: Vec<CertificateDer<'_>> = match ca_file {
        Some(path) => corelog_text::read_pem(path)
            .map_err(pem::Error::Io)
            .and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect())
            .map_err(|error| format!("{setting} = {}: {error}", path.display()))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    if roots.is_empty() {
        return Err(format!("no CA certificates found; set {setting} to a PEM file").into());
    }
    let roots = roots
        .iter()
        .map(|der| Certificate::from_der(der).to_owned());
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(roots.collect())))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    Ok(tls.build())
}

fn https_client(settings: &Settings) -> Result<Agent, Box<dyn Error>> {
    let tls = tls_config(
        "oauth_jwks_ca_file",
        optional_path(&settings.oauth_jwks_ca_file),
    )?;
    let config = Agent::config_builder()
        .tls_config(tls)
        // This also applies to redirects.
        .https_only(true)
        .timeout_global(Some(DOWNLOAD_TIMEOUT));
    Ok(config.build().into())
}
