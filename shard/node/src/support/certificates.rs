//! The thread that reloads the TLS files and the cluster secrets, and performs the TLS handshakes of the control plane.
//!
//! It starts before the broker joins its cluster, because joining may have to wait for corrected certificates.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use corelog_control::ControlTls;
use corelog_control::handshake::Secrets;
use corelog_control::transport::PeerTls;
use corelog_runtime::channel::Sender;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::mesh::ToCore;
use crate::settings::{ClusterOptions, Settings};
use crate::tls::TlsState;
use crate::tls::files::TlsFiles;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the TLS configurations and the cluster secrets current until it is dropped. It has no thread if there is no file to reload.
#[derive(Debug)]
pub(crate) struct CertificateReloader {
    state: watch::Receiver<Arc<TlsState>>,
    control: Option<ControlTls>,
    secrets: watch::Receiver<Secrets>,
    _stop: oneshot::Sender<()>,
}

impl CertificateReloader {
    /// Loads the files. `cluster` is `None` for a standalone broker.
    pub(crate) fn start(settings: &Settings, cluster: Option<&ClusterOptions>) -> io::Result<Self> {
        let files = TlsFiles::load(settings, cluster).map_err(io::Error::other)?;
        let (state_tx, state) = watch::channel(files.state());
        let (secrets_tx, secrets) = watch::channel(state.borrow().secrets.clone());
        let (stop, stopped) = oneshot::channel();
        let mut control = None;
        if !files.is_empty() {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build()?;
            let (peer_tx, config) = watch::channel(state.borrow().peer.config.clone());
            control = Some(ControlTls {
                config,
                handshakes: runtime.handle().clone(),
            });
            runtime.spawn(poll_files(files, state_tx, peer_tx, secrets_tx));
            let thread = thread::Builder::new().name(String::from("tls"));
            thread.spawn(move || runtime.block_on(stopped))?;
        }
        Ok(Self {
            state,
            control,
            secrets,
            _stop: stop,
        })
    }

    pub(crate) fn for_control_plane(&self) -> Option<ControlTls> {
        self.control.clone()
    }

    pub(crate) fn secrets(&self) -> watch::Receiver<Secrets> {
        self.secrets.clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<Arc<TlsState>> {
        self.state.clone()
    }

    pub(crate) fn current(&self) -> Arc<TlsState> {
        self.state.borrow().clone()
    }

    /// Sends the state to `core` after every change, including one that preceded this call.
    pub(crate) fn subscribe(&self, core: Sender<ToCore>) {
        let mut state = self.watch();
        if let Some(control) = &self.control {
            control.handshakes.spawn(async move {
                while state.changed().await.is_ok() {
                    let update = ToCore::Tls(state.borrow_and_update().clone());
                    // Fails only if the core has exited.
                    let _ = core.send(update).await;
                }
            });
        }
    }
}

async fn poll_files(
    mut files: TlsFiles,
    state_tx: watch::Sender<Arc<TlsState>>,
    peer_tx: watch::Sender<Option<PeerTls>>,
    secrets_tx: watch::Sender<Secrets>,
) {
    while let Ok((has_changed, polled)) = spawn_blocking(move || (files.poll(), files)).await {
        files = polled;
        if has_changed {
            let state = files.state();
            peer_tx.send_replace(state.peer.config.clone());
            secrets_tx.send_replace(state.secrets.clone());
            state_tx.send_replace(state);
        }
        sleep(POLL_INTERVAL).await;
    }
}
