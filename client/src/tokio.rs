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
    type Exclusive<T> = Mutex<T>;
    type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

    transport::boxed_futures!();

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

/// Fails to compile unless the futures of these types are `Send`.
#[cfg(test)]
#[allow(dead_code)]
mod futures_are_send {
    use super::*;
    use crate::core::ProducerRecord;
    use crate::transport::GroupOffsets;

    fn consumer(mut consumer: Consumer) -> impl Future + Send {
        async move {
            let records = consumer.next(0).await;
            if let Ok(Some(batch)) = &records {
                let read = consumer.read_payload(batch, &batch.records[0], |_| Ok(()));
                let _ = read.await;
            }
            (records, consumer.commit().await, consumer.leave().await)
        }
    }

    fn share_consumer(mut consumer: ShareConsumer) -> impl Future + Send {
        async move {
            let _ = (consumer.fetch(1, 0).await, consumer.flush().await);
            Worker::new(consumer, 1)
                .run(|_| async { Ok(()) }, async {})
                .await
        }
    }

    fn producer(producer: Producer) -> impl Future + Send {
        async move {
            let record = ProducerRecord::to("");
            let source = io::empty();
            let _ = producer.publish(&record).await;
            let _ = producer.enqueue_from(&record, source, |_, _| {}).await;
        }
    }

    fn transactional_producer(
        mut producer: TransactionalProducer,
        offsets: GroupOffsets,
    ) -> impl Future + Send {
        async move {
            let mut transaction = producer.begin().await?;
            transaction.send(&ProducerRecord::to("")).await?;
            transaction.send_offsets(&offsets).await?;
            transaction.commit().await
        }
    }
}
