//! Processes messages concurrently in a share group, with retries and dead letters.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! cargo run -p corelog-client --features tokio --example worker
//! corelog dlq list accounting --topic invoices
//! ```

use corelog_client::core::{Message, Nack, ProducerRecord, ProducerSettings, ShareSettings};
use corelog_client::tokio::{Client, Producer, ShareConsumer, Worker};
use corelog_client::transport::{ClientSettings, NewTopic};
use corelog_client::wire::ErrorCode;

async fn book(message: Message) -> Result<(), Nack> {
    let text = String::from_utf8_lossy(message.value.as_deref().unwrap_or_default());
    let Ok(amount) = text.parse::<u32>() else {
        return Err(Nack::permanent(format!("invalid amount: {text}")));
    };
    // Simulates a brief outage. Later messages of the same key wait for the retry.
    if amount == 10 && message.attempt == 1 {
        return Err(Nack::transient("the ledger is unavailable").with_delay_ms(100));
    }
    println!("booked {amount} on attempt {}", message.attempt);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let mut client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let topic = NewTopic {
        configs: vec![("corelog.order".into(), "key".into())],
        ..NewTopic::new("invoices", 1)
    };
    match client.create_topic(&topic).await {
        Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
        created => created?,
    }
    let producer = Producer::start(client, ProducerSettings::default());
    for (customer, amount) in [("alice", "10"), ("alice", "20"), ("bob", "ten")] {
        let record = ProducerRecord {
            key: Some(customer.as_bytes()),
            value: Some(amount.as_bytes()),
            ..ProducerRecord::to("invoices")
        };
        producer.publish(&record).await?;
    }

    let client = Client::connect(&bootstrap, ClientSettings::default()).await?;
    let settings = ShareSettings::new("accounting", &["invoices"]);
    // A service would omit the idle timeout, and pass a future that waits for a signal.
    let counts = Worker::new(ShareConsumer::new(client, settings), 16)
        .idle_timeout_ms(2_000)
        .on_event(|event| eprintln!("{event:?}"))
        .run(book, std::future::pending())
        .await?;
    println!("{} acknowledged, {} failed", counts.acked, counts.nacked);
    Ok(())
}
