//! Streams a file of up to 100 MiB into the topic `orders`, and reads it back in chunks.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders --partitions 4 -c corelog.inline.max.bytes=256KiB
//! cargo run -p corelog-client --features tokio --example large_payload
//! ```

use std::fs::File;

use corelog_client::core::{ConsumerSettings, ProducerRecord, ProducerSettings, StartAt};
use corelog_client::tokio::{Client, Consumer, Producer};
use corelog_client::transport::ClientSettings;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP").unwrap_or("127.0.0.1:9092".into());
    let connect = || Client::connect(&bootstrap, ClientSettings::default());

    // This program's own executable serves as the large file.
    let file = File::open(std::env::current_exe()?)?;
    let producer = Producer::start(connect().await?, ProducerSettings::default());
    let record = ProducerRecord::to("orders");
    let progress = |sent, size| eprint!("\r{sent} of {size} bytes");
    let delivery = producer.enqueue_from(&record, file, progress).await?;
    let receipt = delivery.await?;

    // By default, `next` would load the whole payload into `record.value`.
    let settings = ConsumerSettings {
        load_payloads: false,
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::new(connect().await?, settings);
    let start = receipt.offset.map_or(StartAt::Earliest, StartAt::Offset);
    consumer.assign("orders", receipt.partition, start).await?;
    let batch = consumer.next(10_000).await?.ok_or("no record arrived")?;
    let mut size = 0;
    let count = |chunk: &[u8]| {
        size += chunk.len();
        Ok(())
    };
    (consumer.read_payload(&batch, &batch.records[0], count)).await?;
    println!("\nread and verified {size} bytes");
    Ok(())
}
