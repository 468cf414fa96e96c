//! The async runtime abstraction used by the transport.

use std::fmt::Debug;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::client::{Client, ClientSettings};
use super::connection::BrokerConnection;
use super::consumer::{Consumer, GroupTask};
use super::error::ClientError;
use super::payloads::PayloadReader;
use super::producer::ProducerDriver;
use crate::core::PayloadError;

/// Restricts [`Runtime`] to the runtimes that this crate is tested on.
pub trait Sealed {}

/// An async runtime that provides pollable sockets and timers. The rest of the transport is generic
/// over it.
pub trait Runtime: Sealed + Debug + Sized + 'static {
    /// A TCP connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Debug;
    /// A future that completes at a deadline.
    type Sleep: Future<Output = ()>;
    /// A cell for state shared between tasks: a mutex if tasks can run on several threads,
    /// otherwise a `RefCell`.
    type Exclusive<T>: Exclusive<T>;

    /// A boxed future. It is `Send` if the runtime moves tasks between threads.
    type Boxed<'a, T>: Future<Output = T> + Unpin;

    /// Opens a connection to `host:port` that is ready for requests.
    fn open(address: String, settings: ClientSettings) -> Connecting<Self>;

    /// Reads the rest of a payload into memory.
    fn load(reader: PayloadReader<Self>) -> Loading<Self>;

    #[doc(hidden)]
    fn connect_any(
        client: &mut Client<Self>,
    ) -> Self::Boxed<'_, Result<BrokerConnection<Self>, ClientError>>;

    #[doc(hidden)]
    fn run_group_task(
        consumer: &mut Consumer<Self>,
        task: GroupTask,
    ) -> Self::Boxed<'_, Result<(), ClientError>>;

    /// Connects to the first reachable address of `host:port` and sets `TCP_NODELAY`.
    fn connect(address: &str) -> impl Future<Output = io::Result<Self::Stream>>;

    /// Sleeps until `at`.
    fn sleep_until(at: Instant) -> Self::Sleep;

    /// Spawns a producer's driver as a background task.
    fn spawn_driver(driver: ProducerDriver<Self>)
    where
        Self: Sized;
}

/// A connection attempt.
pub(crate) type Connecting<R> =
    <R as Runtime>::Boxed<'static, Result<BrokerConnection<R>, ClientError>>;

/// A download into memory.
pub(crate) type Loading<R> = <R as Runtime>::Boxed<'static, Result<Bytes, PayloadError>>;

/// Defines the methods of [`Runtime`] that return a boxed future.
///
/// An `async fn` is compiled into each crate that awaits it. These methods are not generic, so the largest
/// futures are compiled only here.
macro_rules! boxed_futures {
    () => {
        fn open(address: String, settings: ClientSettings) -> transport::Connecting<Self> {
            Box::pin(transport::open(address, settings))
        }

        fn load(reader: PayloadReader) -> transport::Loading<Self> {
            Box::pin(reader.read_to_end())
        }

        fn connect_any(
            client: &mut Client,
        ) -> Self::Boxed<'_, Result<BrokerConnection, ClientError>> {
            Box::pin(client.connect_any())
        }

        fn run_group_task(
            consumer: &mut Consumer,
            task: transport::GroupTask,
        ) -> Self::Boxed<'_, Result<(), ClientError>> {
            Box::pin(consumer.run_group_task(task))
        }
    };
}
pub(crate) use boxed_futures;

/// A cell that grants exclusive access to its value.
pub trait Exclusive<T> {
    /// Wraps `value`.
    fn new(value: T) -> Self;

    /// Runs `action` with exclusive access. It must not block or access this cell again.
    fn with<O>(&self, action: impl FnOnce(&mut T) -> O) -> O;
}

/// Returns the output of `future`, or `None` if it is still pending at `at`.
pub async fn timeout_at<R: Runtime, F: Future>(at: Instant, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut sleep = pin!(R::sleep_until(at));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => sleep.as_mut().poll(context).map(|()| None),
    })
    .await
}
