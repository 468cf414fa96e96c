//! Consumes a topic from the earliest offset to the current end.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders --partitions 4
//! cargo run -p corelog-client --features tokio --example consume
//! ```

use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::ClientSettings;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    consumer.assign_topic("orders", StartAt::Earliest).await?;
    let mut count = 0;
    // Stop after 500 ms without records.
    while let Some(batch) = consumer.next(500).await? {
        count += batch.records.len();
    }
    println!("{count} records");
    Ok(())
}
