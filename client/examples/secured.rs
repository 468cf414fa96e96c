//! Connects with TLS, authenticates with SCRAM, and prints the partition metadata of a topic.
//!
//! ```sh
//! BROKER=broker.example.com:9093 CORELOG_USER=alice CORELOG_PASSWORD=... \
//!     cargo run -p corelog-client --features tokio,tls,credentials --example secured
//! ```
//!
//! Set `CA_FILE=ca.pem` to use a CA file instead of the system trust store.

use corelog_client::core::{Credentials, Mechanism};
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientSettings, Tls, TlsSettings};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let tls = Tls::new(&TlsSettings {
        ca_file: std::env::var_os("CA_FILE").map(Into::into),
        ..TlsSettings::default()
    })?;
    let user = std::env::var("CORELOG_USER")?;
    let password = std::env::var("CORELOG_PASSWORD")?;
    let settings = ClientSettings {
        tls: Some(tls),
        credentials: Some(Credentials::new(Mechanism::ScramSha512, &user, &password)),
        ..ClientSettings::default()
    };
    let mut client = Client::connect(&std::env::var("BROKER")?, settings).await?;
    let topic = client.topic("orders").await?;
    for (number, partition) in &topic.partitions {
        println!("partition {number}: {partition:?}");
    }
    Ok(())
}
