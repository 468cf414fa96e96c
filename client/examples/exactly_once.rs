//! Turns each order into one invoice, even if the process crashes: a transaction publishes the invoices and
//! commits the offsets of their orders.
//!
//! Start `corelog dev`, then run:
//!
//! ```sh
//! corelog topic create orders invoices --partitions 4
//! corelog publish orders 'one tea' 'two coffees'
//! cargo run -p corelog-client --features tokio --example exactly_once
//! corelog consume invoices --from earliest --exit-at-end
//! ```

use corelog_client::core::{
    ConsumedRecords, ConsumerSettings, GroupSettings, Isolation, ProducerRecord, ProducerSettings,
    StartAt,
};
use corelog_client::tokio::{Client, Consumer, TransactionalProducer};
use corelog_client::transport::{ClientSettings, TransactionError, TransactionSettings};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::var("CORELOG_BOOTSTRAP");
    let bootstrap = bootstrap.unwrap_or_else(|_| "127.0.0.1:9092".to_owned());
    let connect = || Client::connect(&bootstrap, ClientSettings::default());

    // Each instance needs an id of its own, which it keeps across restarts.
    let id = TransactionSettings::new("invoicing-1");
    let mut producer =
        TransactionalProducer::init(connect().await?, ProducerSettings::default(), id).await?;
    let settings = ConsumerSettings {
        isolation: Isolation::ReadCommitted,
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::new(connect().await?, settings);
    let group = GroupSettings::new("invoicing", &["orders"]);
    consumer.join(group, StartAt::Earliest);

    let mut count = 0;
    while !consumer.is_at_end() {
        let Some(orders) = consumer.next(1_000).await? else {
            continue;
        };
        match invoice(&mut producer, &mut consumer, &orders).await {
            Ok(()) => count += orders.records.len(),
            Err(fatal @ TransactionError::Fatal(_)) => return Err(fatal.into()),
            // An error that retrying cannot resolve.
            Err(error) if error.cause().is_access_denied() => return Err(error.into()),
            Err(error) => {
                eprintln!("{error}");
                // Whatever the outcome is, the committed offsets say where to continue.
                producer.recover().await?;
                consumer.rewind();
            }
        }
    }
    consumer.leave().await?;
    println!("committed {count} invoices");
    Ok(())
}

async fn invoice(
    producer: &mut TransactionalProducer,
    consumer: &mut Consumer,
    orders: &ConsumedRecords,
) -> Result<(), TransactionError> {
    let mut transaction = producer.begin().await?;
    for order in &orders.records {
        let text = [b"invoice for ", order.value.as_deref().unwrap_or_default()].concat();
        let invoice = ProducerRecord {
            key: order.key.as_deref(),
            value: Some(&text),
            ..ProducerRecord::to("invoices")
        };
        transaction.send(&invoice).await?;
    }
    transaction.send_offsets(&consumer.take_offsets()?).await?;
    transaction.commit().await
}
