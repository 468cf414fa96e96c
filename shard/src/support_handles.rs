//! The handles through which a core reaches the threads that load token keys and relay schema lookups.
//! `corelog-node` runs those threads.

use std::fmt;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::operations::schemas::{
    RegisteredSchema, SchemaError, SchemaRequest, registry_url,
};
use corelog_runtime::channel::{Reply, Sender, reply};
use corelog_runtime::timeout;

/// The time for a lookup, including its wait for a thread and all references.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to the thread that loads the key set, which exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct KeyReloader {
    requests: SyncSender<()>,
}

impl KeyReloader {
    /// The thread reloads the keys for each message in `requests`.
    pub fn new(requests: SyncSender<()>) -> Self {
        Self { requests }
    }

    /// Requests a reload, unless one is already pending.
    pub fn request(&self) {
        let _ = self.requests.try_send(());
    }
}

/// A request for one schema.
pub struct Lookup {
    /// The URL of the tenant's registry.
    pub url: String,
    /// The schema in that registry.
    pub request: SchemaRequest,
    /// Closed once the core has stopped waiting.
    pub reply: Reply<Result<RegisteredSchema, SchemaError>>,
}

/// A handle to the threads that relay schema lookups, which exit when the last handle is dropped.
#[derive(Clone)]
pub struct SchemaRelay {
    url: String,
    lookups: Sender<Lookup>,
}

impl fmt::Debug for SchemaRelay {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "SchemaRelay({})", self.url)
    }
}

impl SchemaRelay {
    /// In `url`, `{tenant}` stands for the name of the caller's tenant.
    pub fn new(url: String, lookups: Sender<Lookup>) -> Self {
        Self { url, lookups }
    }

    /// Looks up a schema in the registry of `tenant`. It is called on a core.
    pub async fn get(
        &self,
        tenant: &str,
        request: SchemaRequest,
    ) -> Result<RegisteredSchema, SchemaError> {
        let url = registry_url(&self.url, tenant).ok_or(SchemaError::NoRegistry)?;
        let (reply, response) = reply();
        self.lookups
            .try_send(Lookup {
                url,
                request,
                reply,
            })
            .map_err(|_| overloaded())?;
        let response = timeout(LOOKUP_TIMEOUT, response)
            .await
            .ok_or_else(timed_out)?;
        response.map_err(|_| overloaded())?
    }
}

/// The error of a lookup for which the relay has no room.
pub fn overloaded() -> SchemaError {
    let detail = String::from("too many schema lookups are in progress; retry later");
    SchemaError::Rejected(DetailedRejection::new(Rejection::Overloaded, detail))
}

/// The error of a lookup that exceeds [`LOOKUP_TIMEOUT`].
pub fn timed_out() -> SchemaError {
    SchemaError::Failed(format!(
        "the schema registry did not respond within {LOOKUP_TIMEOUT:?}"
    ))
}
