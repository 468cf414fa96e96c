//! `bench agent`: generates load for one coordinator at a time. [`crate::generators`] describes the protocol.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use corelog_tools::{Error, StopRequest, block_on};
use corelog_tuning::host::current_machine;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, JoinSet, LocalSet};
use tokio::time::{sleep, timeout};

use crate::generators::channel::Channel;
use crate::generators::workers::{Load, Workers};
use crate::generators::{AgentSecret, Greeting, Job, Target, VERSION};
use crate::publish::PublishLoad;
use crate::scenario::ScenarioLoad;

/// Maximum unfinished handshakes. A further one replaces the oldest, so that silent peers cannot lock a coordinator out.
const HANDSHAKES_MAX: usize = 64;
/// Maximum authenticated connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
const REQUEST_BYTES_MAX: u32 = 16 << 10;
/// How long a coordinator waits for the threads of the previous run to end.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for connecting and draining, beyond the longest load.
const RUN_GRACE: Duration = Duration::from_secs(300);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The configuration of an agent.
#[derive(Debug)]
pub struct AgentOptions {
    /// The listener, which must be on loopback unless there is a secret.
    pub listen: SocketAddr,
    /// The secret that coordinators must have.
    pub secret: Option<AgentSecret>,
    /// The longest load that is accepted.
    pub duration_max: Duration,
    /// The only cluster that receives load.
    pub target: Target,
}

struct Agent {
    options: AgentOptions,
    secret: AgentSecret,
    /// Held during a run.
    turn: Mutex<()>,
    log: Box<dyn Fn(&str)>,
}

/// Serves coordinators until `stop` is requested. `log` receives a line for each event.
///
/// # Errors
/// If the address is unavailable, or needs a secret.
pub fn run(options: AgentOptions, log: Box<dyn Fn(&str)>, stop: &StopRequest) -> Result<(), Error> {
    let address = options.listen;
    if options.secret.is_none() && !address.ip().is_loopback() {
        return Err(Error::Usage(format!(
            "anyone who reaches {address} could publish to the cluster; pass --secret-file, or listen on loopback"
        )));
    }
    let secret = AgentSecret::or_public(options.secret.as_ref())?;
    let agent = Rc::new(Agent {
        options,
        secret,
        turn: Mutex::default(),
        log,
    });
    block_on(async {
        let result = LocalSet::new().run_until(agent.listen(stop)).await;
        result.map_err(|error| Error::io(format!("failed to listen on {address}"), &error))
    })
}

impl Agent {
    async fn listen(self: Rc<Self>, stop: &StopRequest) -> io::Result<()> {
        let listener = TcpListener::bind(self.options.listen).await?;
        (self.log)(&format!("listening on {}", listener.local_addr()?));
        let mut connections: JoinSet<()> = JoinSet::new();
        let mut handshakes: JoinSet<(io::Result<Channel>, SocketAddr)> = JoinSet::new();
        let mut unfinished: VecDeque<AbortHandle> = VecDeque::new();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(joined) = handshakes.join_next() => {
                    match joined {
                        Ok((Ok(channel), peer)) if connections.len() < CONNECTIONS_MAX => {
                            connections.spawn_local(self.clone().serve(channel, peer));
                        }
                        Ok((Err(error), peer)) => (self.log)(&format!("rejected {peer}: {error}")),
                        _ => {}
                    }
                    continue;
                }
                Some(_) = connections.join_next() => continue,
                () = stop.until_requested() => return Ok(()),
            };
            let Ok((socket, peer)) = accepted else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            unfinished.retain(|handshake| !handshake.is_finished());
            if unfinished.len() >= HANDSHAKES_MAX
                && let Some(oldest) = unfinished.pop_front()
            {
                oldest.abort();
            }
            let secret = self.secret.clone();
            let handshake = async move { (Channel::accept(socket, &secret).await, peer) };
            unfinished.push_back(handshakes.spawn_local(handshake));
        }
    }

    async fn serve(self: Rc<Self>, mut channel: Channel, peer: SocketAddr) {
        let limit = self.options.duration_max + RUN_GRACE;
        let message = match timeout(limit, self.serve_run(&mut channel, peer)).await {
            Ok(Ok(())) => return (self.log)(&format!("finished the run of {peer}")),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the run took more than {limit:?}; raise the agent's --max-duration"),
        };
        (self.log)(&format!("stopped the run of {peer}: {message}"));
        let _ = channel.send(&Err::<(), _>(message)).await;
    }

    async fn serve_run(&self, channel: &mut Channel, peer: SocketAddr) -> io::Result<()> {
        let Ok(_turn) = timeout(BUSY_TIMEOUT, self.turn.lock()).await else {
            return Err(io::Error::other(
                "another run is in progress; wait for it, and list each agent once",
            ));
        };
        let greeting = Greeting {
            version: VERSION.to_owned(),
            machine: current_machine(),
        };
        channel.send(&Ok::<_, String>(greeting)).await?;
        let job: Job<Value> = channel.receive(REQUEST_BYTES_MAX).await?;
        let threads = job.share.threads.len();
        let mut workers = match job.name.as_str() {
            PublishLoad::NAME => self.spawn::<PublishLoad>(&job)?,
            ScenarioLoad::NAME => self.spawn::<ScenarioLoad>(&job)?,
            name => return Err(io::Error::other(format!("unknown load {name:?}"))),
        };
        (self.log)(&format!("started the {} run of {peer}", job.name));
        channel.send(&Ok::<_, String>(())).await?;
        let mut finished = 0;
        loop {
            // The coordinator polls until the slowest agent has finished, and then disconnects.
            let command = match channel.receive(REQUEST_BYTES_MAX).await {
                Err(_) if finished == threads => return Ok(()),
                command => command?,
            };
            let sample = workers.poll(command).map_err(io::Error::other)?;
            finished += sample.finished as usize;
            channel.send(&Ok::<_, String>(sample)).await?;
        }
    }

    fn spawn<L: Load>(&self, job: &Job<Value>) -> io::Result<Workers> {
        let load: L = serde_json::from_value(job.load.clone())?;
        let seconds = load.validate().map_err(io::Error::other)?;
        let seconds_max = self.options.duration_max.as_secs_f64();
        if seconds > seconds_max {
            return Err(io::Error::other(format!(
                "the run takes up to {seconds:.0} s and the limit is {seconds_max} s; raise the agent's --max-duration"
            )));
        }
        Workers::spawn(&load, &job.share, &self.options.target).map_err(io::Error::other)
    }
}
