//! The main task of a core. It creates the [`Shard`], starts the listeners and the periodic tasks, passes each client
//! connection to the core's [`Handlers`], and reads the core's inbox until the broker stops.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::core_state::CoreSettings;
use corelog_engine::ids::CoreIndex;
use corelog_engine::metadata::Image;
use corelog_engine::time::ClusterTime;
use corelog_runtime::channel::{Reply, Sender};
use corelog_runtime::{
    Accepted, BoundAddress, CoreHandle, CoreOptions, clock, run_core, spawn_local,
};

use crate::acceptor::accept;
use crate::audit::AuditLog;
use crate::connection_limit::Protocol;
use crate::counters::AdmissionRejection;
use crate::handlers::{Handlers, StartHandlers};
use crate::mesh::{CoreSenders, Inbox, ToCore, ToSupport};
use crate::peer_server;
use crate::resolved_settings::ResolvedSettings;
use crate::shard::{Shard, TenantInboxes};

/// The time between two reports of a core's floors, and the minimum time between two writes of them.
pub const FLOORS_INTERVAL: Duration = Duration::from_secs(1);

/// How often a starting broker logs its progress.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout for a graceful shutdown. Logs that are not closed by then are recovered at the next
/// start.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The state that moves to a core's thread at startup.
pub struct CoreSetup {
    /// The settings of the engine.
    pub settings: CoreSettings,
    /// The metadata that precedes the records in `inbox`.
    pub image: Image,
    /// The cluster time until the first update in `inbox`.
    pub time: ClusterTime,
    /// The broker's audit log.
    pub audit: AuditLog,
    /// The messages for this core.
    pub inbox: Inbox,
    /// The inboxes of all cores, by index.
    pub senders: CoreSenders,
    /// The inbox of the support thread.
    pub to_support: Sender<ToSupport>,
    /// The settings for client connections.
    pub resolved_settings: ResolvedSettings,
    /// Creates the service layer.
    pub handlers: StartHandlers,
    /// The Kafka and HTTP sockets.
    pub client_sockets: Vec<(BoundAddress, Protocol)>,
    /// The core's own sockets.
    pub addresses: CoreAddresses,
    /// Completed once the core listens. After an error, the core exits.
    pub listening: Reply<io::Result<()>>,
}

/// The listener sockets that are specific to one core.
pub struct CoreAddresses {
    /// The core's virtual node listener for Kafka clients.
    pub node: Option<BoundAddress>,
    /// The listener for links from other brokers.
    pub links: Option<BoundAddress>,
}

/// Starts the thread of a core, which runs until it receives [`ToCore::Finish`].
///
/// This function is neither generic nor `async`, so that the core's loop is compiled and optimized in this crate.
///
/// # Errors
/// See [`run_core`].
pub fn start(options: CoreOptions, setup: CoreSetup) -> io::Result<CoreHandle<()>> {
    run_core(options, move || run(setup))
}

async fn run(setup: CoreSetup) {
    clock::set_cluster_time(setup.time);
    let shard = Shard::new(
        setup.settings,
        setup.image,
        setup.audit,
        setup.senders,
        setup.to_support,
        setup.resolved_settings,
    );
    let server = Rc::new(Server {
        shard: Rc::clone(&shard),
        handlers: (setup.handlers)(&shard),
    });
    let listen_result = server.listen(setup.client_sockets, setup.addresses);
    let failed = listen_result.is_err();
    let _ = setup.listening.send(listen_result);
    if failed {
        return;
    }
    spawn_local(log_recovery_progress(Rc::clone(&shard))).detach();
    spawn_local(report_floors(Rc::clone(&shard))).detach();
    if shard.settings().peers.is_some() {
        spawn_local(Rc::clone(&shard).report_vitals()).detach();
    }
    let tenant_inboxes = TenantInboxes::default();
    while let Ok(message) = setup.inbox.recv().await {
        match message {
            ToCore::Finish => break,
            ToCore::Accepted(accepted, protocol) => server.serve(accepted, protocol, None),
            ToCore::TokenKeys(keys) => server.handlers.on_token_keys(keys),
            ToCore::Metadata(_) => {
                // The records may revoke the logins of open connections.
                server.handlers.on_metadata();
                shard.on_message(message);
            }
            _ => {
                if let Some(message) = tenant_inboxes.offer(&shard, message).await {
                    shard.on_message(message);
                }
            }
        }
        corelog_runtime::tenants::yield_if_due().await;
    }
    shard.finish(SHUTDOWN_TIMEOUT).await;
}

async fn report_floors(shard: Rc<Shard>) {
    while !shard.is_stopping() {
        shard.report_floors().await;
        corelog_runtime::sleep(FLOORS_INTERVAL).await;
    }
}

async fn log_recovery_progress(shard: Rc<Shard>) {
    loop {
        corelog_runtime::sleep(PROGRESS_INTERVAL).await;
        let report = shard.report();
        if report.is_ready || shard.is_stopping() {
            return;
        }
        let core = shard.core();
        let opened = report.open_logs;
        let logs = report.logs;
        tracing::info!(%core, opened, logs, "waiting for logs to open and group coordinators to load");
    }
}

/// Accepts the connections of one core.
struct Server {
    shard: Rc<Shard>,
    handlers: Rc<dyn Handlers>,
}

impl Server {
    /// Starts all listeners of this core.
    fn listen(
        self: &Rc<Self>,
        client_sockets: Vec<(BoundAddress, Protocol)>,
        addresses: CoreAddresses,
    ) -> io::Result<()> {
        let shard = &self.shard;
        if let Some((identity, bound)) = shard.settings().peers.as_ref().zip(addresses.links) {
            peer_server::listen(shard, &self.handlers, identity, bound)?;
        }
        for (bound, protocol) in client_sockets {
            self.accept_round_robin(bound, protocol)?;
        }
        if let Some(bound) = addresses.node {
            let server = Rc::clone(self);
            let node = shard.core().get();
            accept(shard, bound, move |shard, accepted| {
                server.serve(accepted, Protocol::Kafka, Some(node));
                shard.core()
            })?;
        }
        Ok(())
    }

    /// Distributes connections to the cores round-robin. `SO_REUSEPORT` would distribute them by
    /// address hash, which is uneven for few connections.
    fn accept_round_robin(
        self: &Rc<Self>,
        bound: BoundAddress,
        protocol: Protocol,
    ) -> io::Result<()> {
        let server = Rc::clone(self);
        let mut index = 0;
        accept(&self.shard, bound, move |shard, accepted| {
            let cores = shard.core_senders();
            if index == usize::from(shard.core().get()) {
                server.serve(accepted, protocol, None);
            } else if cores[index]
                .try_send(ToCore::Accepted(accepted, protocol))
                .is_err()
            {
                // A core with a full inbox is overloaded, so the connection is closed.
                shard
                    .counters
                    .record_rejection(AdmissionRejection::Connection);
            }
            let recipient = CoreIndex(index as u16);
            index = (index + 1) % cores.len();
            recipient
        })
    }

    fn serve(&self, accepted: Accepted, protocol: Protocol, node: Option<u16>) {
        Rc::clone(&self.handlers).serve_client(accepted, protocol, node);
    }
}
