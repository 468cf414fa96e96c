//! Consumes as a member of a consumer group, which assigns partitions and stores committed offsets.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders --partitions 4
//! cargo run -p corelog-client --features tokio --example consume_in_group
//! ```
//!
//! A second run reads only new records.

use corelog_client::core::{ConsumerSettings, GroupSettings, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::ClientSettings;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    let group = GroupSettings::new("billing", &["orders"]);
    consumer.join(group, StartAt::Earliest);
    let mut count = 0;
    loop {
        match consumer.next(1_000).await? {
            Some(batch) => {
                count += batch.records.len();
                // Uncommitted records are delivered again after a restart or rebalance.
                consumer.commit().await?;
            }
            None => match consumer.stall_reason() {
                // For example, the topic does not exist, or a rebalance is waiting for the session
                // of a failed member to expire.
                Some(reason) => eprintln!("{reason}"),
                None if consumer.is_at_end() => break,
                None => {}
            },
        }
    }
    consumer.leave().await?;
    println!("{count} records for billing");
    Ok(())
}
