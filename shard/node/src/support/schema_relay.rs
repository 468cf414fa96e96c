//! The threads that relay schema lookups to a registry.
//!
//! Clients cache schemas, so the broker does not. It reads the credentials and certificates for each lookup, which
//! lets them change without a restart.
//!
//! Invariants:
//! 1. Requests go only to the configured URL. They follow no redirect and carry nothing from the client but a number and
//!    the name of an existing topic.
//! 2. A tenant has at most [`TENANT_LOOKUPS_MAX`] lookups and uses at most [`TENANT_THREADS`] threads, so its slow
//!    registry leaves room for the other tenants.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read};
use std::sync::{Arc, Weak};
use std::{fmt, thread};

use corelog_net::operations::schemas::{RegisteredSchema, SchemaError, basic_credentials, look_up};
use corelog_runtime::channel::{Receiver, bounded};
use tokio::sync::Semaphore;
use ureq::Agent;
use ureq::http::header::AUTHORIZATION;

use super::token_keys::tls_config;
use crate::settings::{Settings, optional_path};
use crate::support_handles::{LOOKUP_TIMEOUT, Lookup, SchemaRelay, overloaded, timed_out};

const THREADS: usize = 8;
const TENANT_THREADS: usize = 2;
/// Limits on the lookups that wait or run.
const LOOKUPS_MAX: usize = 256;
const TENANT_LOOKUPS_MAX: usize = 32;

/// Starts the threads.
pub(crate) fn start(settings: &Settings) -> io::Result<SchemaRelay> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(THREADS)
        .thread_name("schemas")
        .build()?;
    let (lookups, inbox) = bounded(LOOKUPS_MAX);
    let shared = Arc::new(settings.clone());
    thread::Builder::new()
        .name("schemas".into())
        .spawn(move || runtime.block_on(dispatch(inbox, shared)))?;
    Ok(SchemaRelay::new(
        settings.schema_registry_url.clone(),
        lookups,
    ))
}

async fn dispatch(inbox: Receiver<Lookup>, settings: Arc<Settings>) {
    // Each lookup holds one reference to the semaphore of its registry.
    let mut registries: BTreeMap<String, Weak<Semaphore>> = BTreeMap::new();
    while let Ok(lookup) = inbox.recv().await {
        registries.retain(|_, threads| threads.strong_count() > 0);
        let total: usize = registries.values().map(Weak::strong_count).sum();
        let entry = registries.entry(lookup.url.clone()).or_default();
        if total >= LOOKUPS_MAX || entry.strong_count() >= TENANT_LOOKUPS_MAX {
            let _ = lookup.reply.send(Err(overloaded()));
            continue;
        }
        let threads = entry
            .upgrade()
            .unwrap_or_else(|| Arc::new(Semaphore::new(TENANT_THREADS)));
        *entry = Arc::downgrade(&threads);
        let settings = Arc::clone(&settings);
        tokio::spawn(async move {
            let permit = threads.acquire_owned().await;
            tokio::task::spawn_blocking(move || {
                let result = run(&settings, &lookup);
                drop(permit);
                let _ = lookup.reply.send(result);
            });
        });
    }
}

fn run(settings: &Settings, lookup: &Lookup) -> Result<RegisteredSchema, SchemaError> {
    let unreachable = |error: &dyn fmt::Display| {
        tracing::warn!(url = %lookup.url, %error, "failed to reach the schema registry");
        SchemaError::Failed("the broker cannot reach the schema registry; see its log".into())
    };
    let agent = agent(settings).map_err(|error| unreachable(&error))?;
    let credentials = optional_path(&settings.schema_registry_credentials_file)
        .map(corelog_text::read_file)
        .transpose();
    let credentials = credentials
        .map_err(|error| unreachable(&format!("schema_registry_credentials_file: {error}")))?;
    look_up(&lookup.request, |path, bytes_max| {
        if lookup.reply.is_closed() {
            return Err(timed_out());
        }
        let mut request = agent.get(format!("{}{path}", lookup.url));
        if let Some(credentials) = &credentials {
            request = request.header(
                AUTHORIZATION,
                basic_credentials(credentials.trim_end_matches(['\r', '\n'])),
            );
        }
        let response = request.call().map_err(|error| unreachable(&error))?;
        match response.status().as_u16() {
            200 => {}
            404 => return Err(SchemaError::NotFound),
            status => {
                return Err(SchemaError::Failed(format!(
                    "the schema registry responded with status {status}"
                )));
            }
        }
        let mut body = Vec::new();
        let mut reader = response.into_body().into_reader().take(bytes_max as u64);
        reader
            .read_to_end(&mut body)
            .map_err(|error| unreachable(&error))?;
        Ok(body)
    })
}

fn agent(settings: &Settings) -> Result<Agent, Box<dyn Error>> {
    let mut config = Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .timeout_global(Some(LOOKUP_TIMEOUT));
    if settings.schema_registry_url.starts_with("https://") {
        config = config.tls_config(tls_config(
            "schema_registry_ca_file",
            optional_path(&settings.schema_registry_ca_file),
        )?);
    }
    Ok(config.build().into())
}
