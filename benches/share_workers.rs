//! The corelog worker of `benches/peers/queues.py`, which describes the messages and the output.

use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};

use corelog_client::core::{Message, Nack, ShareSettings, StartAt};
use corelog_client::tokio::{Client, ShareConsumer, Worker};
use corelog_client::transport::ClientSettings;
use tokio::time::sleep;

async fn handle(message: Message) -> Result<(), Nack> {
    let value = String::from_utf8_lossy(message.value.as_deref().unwrap_or_default());
    let fields: Vec<&str> = value.splitn(4, ' ').collect();
    let [number, work_ms, outcome, _padding] = fields[..] else {
        return Err(Nack::permanent("expected four fields"));
    };
    let work = Duration::from_millis(work_ms.parse()?);
    if !work.is_zero() {
        sleep(work).await;
    }
    let line = format!("{number} {}\n", UNIX_EPOCH.elapsed()?.as_micros());
    io::stdout().write_all(line.as_bytes())?;
    if outcome == "poison" {
        return Err(Nack::transient("poison"));
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [bootstrap, topic, concurrency] = &arguments[..] else {
        return Err("usage: share_workers BOOTSTRAP TOPIC CONCURRENCY".into());
    };
    let client = Client::connect(bootstrap, ClientSettings::default()).await?;
    let settings = ShareSettings {
        start: Some(StartAt::Earliest),
        ..ShareSettings::new(topic, &[topic])
    };
    Worker::new(ShareConsumer::new(client, settings), concurrency.parse()?)
        .run(handle, std::future::pending())
        .await?;
    Ok(())
}
