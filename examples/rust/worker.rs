//! Passes each payment to a bank, in the order of its account.

use std::time::Duration;

use corelog_client::core::{Message, Nack, ShareSettings};
use corelog_client::tokio::{Client, ShareConsumer, Worker};
use corelog_client::transport::ClientSettings;

async fn pay(bank: &reqwest::Client, url: &str, message: Message) -> Result<(), Nack> {
    let reply = bank
        .post(url)
        .header("Idempotency-Key", &*message.id())
        .header("Account", message.key.as_deref().unwrap_or_default())
        .body(message.value.unwrap_or_default())
        .send()
        .await?;
    match reply.status().as_u16() {
        200..300 => Ok(()),
        422 => Err(Nack::permanent(reply.text().await?)),
        429 => {
            let header = reply.headers().get("Retry-After");
            let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
            Err(Nack::unprocessed().with_delay_ms(seconds.unwrap_or(1_u64).min(3_600) * 1_000))
        }
        _ => Err(Nack::transient(reply.text().await?)),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Omit these lines if reqwest has its default features, which include a TLS provider.
    #[allow(deprecated, reason = "the alternative to ring needs a slow C build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let url = std::env::var("BANK_URL").unwrap_or("http://127.0.0.1:8001".into());
    let bank = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(Duration::from_secs(20))
        .build()?;
    let brokers = std::env::var("CORELOG_BOOTSTRAP").unwrap_or("127.0.0.1:9092".into());
    let client = Client::connect(&brokers, ClientSettings::default()).await?;
    let consumer = ShareConsumer::new(client, ShareSettings::new("bank", &["payments"]));
    Worker::new(consumer, 64)
        .run(|message| pay(&bank, &url, message), std::future::pending())
        .await?;
    Ok(())
}
