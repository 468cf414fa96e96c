//! Aliases of the [`crate::transport`] types for monoio, a thread-per-core runtime.
//!
//! Use one client per core: these types stay on one thread and use no locks. The runtime must have
//! its timer enabled (`RuntimeBuilder::enable_timer`). DNS resolution blocks the calling thread; IP
//! addresses need no resolution. monoio fires timers only when idle, so a busy core detects
//! timeouts late.
//!
//! ```no_run
//! use corelog_client::monoio::Client;
//! use corelog_client::transport::{ClientError, ClientSettings};
//! use monoio::{IoUringDriver, RuntimeBuilder};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut core = RuntimeBuilder::<IoUringDriver>::new().enable_timer().build()?;
//! core.block_on(async {
//!     let mut client = Client::connect("127.0.0.1:9092", ClientSettings::default()).await?;
//!     println!("{} partitions", client.topic("orders").await?.partitions.len());
//!     Ok::<_, ClientError>(())
//! })?;
//! # Ok(())
//! # }
//! ```

use std::cell::RefCell;
use std::io;
use std::net::ToSocketAddrs;
use std::pin::Pin;
use std::time::Instant;

use ::monoio::io::IntoPollIo;
use ::monoio::net::TcpStream;
use ::monoio::net::tcp::stream_poll::TcpStreamPoll;
use ::monoio::time::{Sleep, sleep_until};

use crate::transport::{
    self, ClientError, ClientSettings, Exclusive, ProducerDriver, Runtime, Sealed,
};

/// The monoio runtime.
#[derive(Clone, Copy, Debug)]
pub struct Monoio;

/// [`transport::Client`] on monoio.
pub type Client = transport::Client<Monoio>;
/// [`transport::Producer`] on monoio.
pub type Producer = transport::Producer<Monoio>;
/// [`transport::TransactionalProducer`] on monoio.
pub type TransactionalProducer = transport::TransactionalProducer<Monoio>;
/// [`transport::Transaction`] on monoio.
pub type Transaction<'a> = transport::Transaction<'a, Monoio>;
/// [`transport::Delivery`] on monoio.
pub type Delivery = transport::Delivery<Monoio>;
/// [`transport::Consumer`] on monoio.
pub type Consumer = transport::Consumer<Monoio>;
/// [`transport::ShareConsumer`] on monoio.
pub type ShareConsumer = transport::ShareConsumer<Monoio>;
/// [`transport::Worker`] on monoio.
pub type Worker = transport::Worker<Monoio>;
/// [`transport::Payloads`] on monoio.
pub type Payloads = transport::Payloads<Monoio>;
/// [`transport::PayloadReader`] on monoio.
pub type PayloadReader = transport::PayloadReader<Monoio>;
/// [`transport::BrokerConnection`] on monoio.
pub type BrokerConnection = transport::BrokerConnection<Monoio>;

impl Sealed for Monoio {}

impl Runtime for Monoio {
    type Stream = TcpStreamPoll;
    type Sleep = Sleep;
    type Exclusive<T> = RefCell<T>;
    type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

    transport::boxed_futures!();

    async fn connect(address: &str) -> io::Result<TcpStreamPoll> {
        let mut last_error = io::Error::new(
            io::ErrorKind::NotFound,
            "host name resolved to no addresses",
        );
        for address in address.to_socket_addrs()? {
            match TcpStream::connect_addr(address).await {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    return stream.into_poll_io();
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn sleep_until(at: Instant) -> Sleep {
        sleep_until(at.into())
    }

    fn spawn_driver(driver: ProducerDriver<Self>) {
        ::monoio::spawn(driver.run());
    }
}

impl<T> Exclusive<T> for RefCell<T> {
    fn new(value: T) -> Self {
        Self::new(value)
    }

    fn with<O>(&self, action: impl FnOnce(&mut T) -> O) -> O {
        action(&mut self.borrow_mut())
    }
}
