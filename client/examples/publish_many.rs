//! Publishes from concurrent tasks, in bulk from one task, and without waiting.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders --partitions 4
//! cargo run -p corelog-client --features tokio --example publish_many
//! ```

use corelog_client::core::{EnqueueError, ProducerRecord, ProducerSettings};
use corelog_client::tokio::{Client, Producer};
use corelog_client::transport::ClientSettings;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let producer = Producer::start(client, ProducerSettings::default());

    // Request handlers: each task awaits its own record, and the records share batches.
    let mut customers = Vec::new();
    for customer in 0..100 {
        let producer = producer.clone();
        customers.push(tokio::spawn(async move {
            let key = format!("customer-{customer}");
            let record = ProducerRecord {
                key: Some(key.as_bytes()),
                value: Some(b"one tea"),
                ..ProducerRecord::to("orders")
            };
            producer.publish(&record).await
        }));
    }
    for customer in customers {
        customer.await??;
    }
    println!("100 tasks have published");

    // Bulk import: enqueue all records first, then await their outcomes.
    let mut deliveries = Vec::new();
    for number in 0..10_000 {
        let value = format!("order {number}");
        let record = ProducerRecord {
            value: Some(value.as_bytes()),
            ..ProducerRecord::to("orders")
        };
        // Waits while the buffer is full.
        deliveries.push(producer.enqueue(&record).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    println!("10000 records are stored");

    // Telemetry: drop the record instead of waiting for buffer space.
    match producer.try_enqueue(&ProducerRecord::to("orders")) {
        Ok(delivery) => drop(delivery),
        Err(EnqueueError::BufferFull { .. }) => println!("record dropped: the buffer is full"),
        Err(error) => return Err(error.into()),
    }

    // Flush before exiting, because the last delivery was not awaited.
    producer.flush().await;
    Ok(())
}
