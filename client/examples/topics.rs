//! Creates, describes and deletes a topic.
//!
//! Start `corelog dev`, then run `cargo run -p corelog-client --features tokio --example topics`.

use corelog_client::tokio::Client;
use corelog_client::transport::{ClientSettings, NewTopic};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let mut client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    client.create_topic(&NewTopic::new("sketches", 2)).await?;
    for partition in client.partition_offsets("sketches").await? {
        println!(
            "partition {}: offsets {} to {}",
            partition.partition, partition.earliest, partition.latest
        );
    }
    for (name, value) in client.topic_settings("sketches").await? {
        println!("{name} = {}", value.unwrap_or_default());
    }
    client.delete_topic("sketches").await?;
    Ok(())
}
