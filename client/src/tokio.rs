//! Aliases of the [`crate::transport`] types for tokio.
//!
//! They work on current-thread and multi-thread runtimes that have the I/O and time drivers
//! enabled.

use std::io;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use ::tokio::net::TcpStream;
use ::tokio::time::{Sleep, sleep_until};
use bytes::Bytes;

use crate::core::PayloadError;
use crate::transport::{
    self, ClientError, ClientSettings, Exclusive, ProducerDriver, Runtime, Sealed,
};

/// The tokio runtime.
#[derive(Clone, Copy, Debug)]
pub struct Tokio;

/// [`transport::Client`] on tokio.
pub type Client = transport::Client<Tokio>;
/// [`transport::Producer`] on tokio.
pub type Producer = transport::Producer<Tokio>;
/// [`transport::TransactionalProducer`] on tokio.
pub type TransactionalProducer = transport::TransactionalProducer<Tokio>;
/// [`transport::Transaction`] on tokio.
pub type Transaction<'a> = transport::Transaction<'a, Tokio>;
/// [`transport::Delivery`] on tokio.
pub type Delivery = transport::Delivery<Tokio>;
/// [`transport::Consumer`] on tokio.
pub type Consumer = transport::Consumer<Tokio>;
/// [`transport::ShareConsumer`] on tokio.
pub type ShareConsumer = transport::ShareConsumer<Tokio>;
/// [`transport::Worker`] on tokio.
pub type Worker = transport::Worker<Tokio>;
/// [`transport::Payloads`] on tokio.
pub type Payloads = transport::Payloads<Tokio>;
/// [`transport::PayloadReader`] on tokio.
pub type PayloadReader = transport::PayloadReader<Tokio>;
/// [`transport::BrokerConnection`] on tokio.
pub type BrokerConnection = transport::BrokerConnection<Tokio>;

impl Sealed for Tokio {}

impl Runtime for Tokio {
    type Stream = TcpStream;
    type Sleep = Sleep;
    type Connecting = Pin<Box<dyn Future<Output = Result<BrokerConnection, ClientError>> + Send>>;

    fn open(address: String, settings: ClientSettings) -> Self::Connecting {
        Box::pin(transport::open(address, settings))
    }
    type Exclusive<T> = Mutex<T>;

    type Loading = Pin<Box<dyn Future<Output = Result<Bytes, PayloadError>> + Send>>;

    fn load(reader: PayloadReader) -> Self::Loading {
        Box::pin(reader.read_to_end())
    }

    async fn connect(address: &str) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn sleep_until(at: Instant) -> Sleep {
        sleep_until(at.into())
    }

    fn spawn_driver(driver: ProducerDriver<Self>) {
        ::tokio::spawn(driver.run());
    }
}

impl<T> Exclusive<T> for Mutex<T> {
    fn new(value: T) -> Self {
        Self::new(value)
    }

    fn with<O>(&self, action: impl FnOnce(&mut T) -> O) -> O {
        action(&mut self.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
