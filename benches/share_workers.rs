//! Runs workers with a 10 ms handler for `benches/delivery.py`, and prints the messages processed per second.

use std::cell::Cell;
use std::time::{Duration, Instant};

use corelog_client::core::{Message, Nack, ShareSettings, StartAt};
use corelog_client::tokio::{Client, ShareConsumer, Worker};
use corelog_client::transport::ClientSettings;
use tokio::time::sleep;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [bootstrap, topic, group, workers, poisoned_percent, seconds] = &arguments[..] else {
        return Err(
            "usage: share_workers BOOTSTRAP TOPIC GROUP WORKERS POISONED_PERCENT SECONDS".into(),
        );
    };
    let poisoned_percent = poisoned_percent.parse::<u64>()?;
    let duration = Duration::from_secs(seconds.parse()?);
    let client = Client::connect(bootstrap, ClientSettings::default()).await?;
    let settings = ShareSettings {
        start: Some(StartAt::Earliest),
        ..ShareSettings::new(group, &[topic])
    };

    let processed = &Cell::new(0_u32);
    let handle = |message: Message| async move {
        sleep(Duration::from_millis(10)).await;
        let key = String::from_utf8_lossy(message.key.as_deref().unwrap_or_default());
        if key
            .parse::<u64>()
            .is_ok_and(|key| key % 100 < poisoned_percent)
        {
            return Err(Nack::transient("poisoned"));
        }
        processed.set(processed.get() + 1);
        Ok(())
    };
    let measure = async {
        while processed.take() == 0 {
            sleep(Duration::from_millis(50)).await;
        }
        let start = Instant::now();
        sleep(duration).await;
        println!(
            "{}",
            f64::from(processed.get()) / start.elapsed().as_secs_f64()
        );
    };
    Worker::new(ShareConsumer::new(client, settings), workers.parse()?)
        .run(handle, measure)
        .await?;
    Ok(())
}
