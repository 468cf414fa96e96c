//! Replays one partition from the earliest offset while the other partitions are paused.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders --partitions 4
//! cargo run -p corelog-client --features tokio --example replay
//! ```

use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::ClientSettings;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let mut client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let topic = client.topic("orders").await?;
    let others: Vec<i32> = topic
        .partitions
        .keys()
        .copied()
        .filter(|partition| *partition != 0)
        .collect();
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    consumer.assign_topic("orders", StartAt::Latest).await?;

    for partition in &others {
        consumer.pause("orders", *partition)?;
    }
    consumer.seek("orders", 0, StartAt::Earliest)?;
    let mut replayed = 0;
    while let Some(batch) = consumer.next(500).await? {
        replayed += batch.records.len();
    }
    for partition in &others {
        consumer.resume("orders", *partition)?;
    }
    println!("{replayed} records of partition 0 were read again");
    Ok(())
}
