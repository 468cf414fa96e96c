//! Runs one producer and one consumer per core on monoio, without shared state or locks.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders --partitions 4
//! cargo run -p corelog-client --features monoio --example thread_per_core
//! ```

use std::thread;

use corelog_client::core::{ConsumerSettings, ProducerRecord, ProducerSettings, StartAt};
use corelog_client::monoio::{Client, Consumer, Producer};
use corelog_client::transport::{ClientError, ClientSettings};
use monoio::{IoUringDriver, RuntimeBuilder};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cores = thread::available_parallelism()?.get();
    let threads: Vec<_> = (0..cores)
        .map(|core| {
            thread::spawn(move || {
                let mut runtime = RuntimeBuilder::<IoUringDriver>::new()
                    .enable_timer()
                    .build()
                    .map_err(|error| error.to_string())?;
                let result = runtime.block_on(run_core(core, cores));
                result.map_err(|error| error.to_string())
            })
        })
        .collect();
    for thread in threads {
        thread.join().map_err(|_| "a worker thread panicked")??;
    }
    Ok(())
}

async fn run_core(core: usize, cores: usize) -> Result<(), ClientError> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let producer = Producer::start(client, ProducerSettings::default());
    let value = format!("from core {core}");
    let record = ProducerRecord {
        value: Some(value.as_bytes()),
        ..ProducerRecord::to("orders")
    };
    let receipt = producer.publish(&record).await?;
    println!("core {core}: published to partition {}", receipt.partition);

    let mut client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let partitions = client.topic("orders").await?.partitions.len();
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    // Each partition is read by one core.
    for partition in (core..partitions).step_by(cores) {
        let assigned = consumer.assign("orders", partition as i32, StartAt::Earliest);
        assigned.await?;
    }
    let mut count = 0;
    while let Some(batch) = consumer.next(500).await? {
        count += batch.records.len();
    }
    println!("core {core}: read {count} records");
    Ok(())
}
