//! Publishes one record and handles each possible outcome.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders --partitions 4
//! cargo run -p corelog-client --features tokio --example publish
//! ```

use corelog_client::core::{ProducerRecord, ProducerSettings, PublishError};
use corelog_client::tokio::{Client, Producer};
use corelog_client::transport::ClientSettings;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let producer = Producer::start(client, ProducerSettings::default());

    let order = ProducerRecord {
        key: Some(b"customer-7"),
        value: Some(b"one tea"),
        // Optional: the producer generates an id by default.
        message_id: Some("order-4711"),
        timeout_ms: Some(10_000),
        ..ProducerRecord::to("orders")
    };
    match producer.publish(&order).await {
        Ok(receipt) => println!(
            "stored in partition {} at offset {:?}, durability: {}",
            receipt.partition, receipt.offset, receipt.durability
        ),
        Err(PublishError::Failed(failure)) => println!("not stored, safe to retry: {failure}"),
        Err(PublishError::Unknown(failure)) => {
            println!("outcome unknown, check for order-4711 before retrying: {failure}");
        }
    }
    Ok(())
}
