//! The tokio transport against a scripted broker on a real socket.
#![cfg(feature = "tokio")]
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::VecDeque;

use bytes::BytesMut;
use corelog_client::core::{
    ConnectionSettings, Durability, ProducerRecord, ProducerSettings, PublishError, PublishFailure,
};
use corelog_client::tokio::{BrokerConnection, Client, Producer};
use corelog_client::transport::{ClientError, ClientSettings};
use corelog_client::wire::frame::{decode_request_header, encode_any_response, take_frame};
use corelog_client::wire::{
    AnyRequest, AnyResponse, ApiVersionsResponse, DecodeLimits, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, ErrorCode, InitProducerIdResponse,
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The broker's reaction to the next Produce request.
#[derive(Clone, Copy, Debug)]
enum Step {
    Respond(ErrorCode),
    /// Closes the connection without responding.
    Close,
    /// Keeps the connection open without responding.
    NoResponse,
}

/// The base sequences received for partition 0, in arrival order.
type Sequences = Vec<i32>;

/// Serves connections according to the script, until no request has arrived for 200 polls.
async fn serve(listener: TcpListener, mut script: VecDeque<Step>) -> Sequences {
    let port = listener.local_addr().unwrap().port();
    let mut sequences = Sequences::new();
    let (sender, mut received) = tokio::sync::mpsc::channel::<TcpStream>(8);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if sender.send(stream).await.is_err() {
                return;
            }
        }
    });
    let mut connections: Vec<(TcpStream, BytesMut)> = Vec::new();
    let mut idle = 0;
    while idle < 200 {
        while let Ok(stream) = received.try_recv() {
            connections.push((stream, BytesMut::new()));
        }
        let mut index = 0;
        let mut was_idle = true;
        while index < connections.len() {
            let (stream, buffer) = &mut connections[index];
            let mut keep = true;
            let mut chunk = [0; 65_536];
            match stream.try_read(&mut chunk) {
                Ok(0) => keep = false,
                Ok(read) => buffer.extend_from_slice(&chunk[..read]),
                Err(_) => {}
            }
            while keep && let Some(frame) = take_frame(buffer, 1 << 20).unwrap() {
                was_idle = false;
                let (header, body) = decode_request_header(frame, DecodeLimits::REQUEST).unwrap();
                let request =
                    AnyRequest::decode(header.api, header.version, body, DecodeLimits::REQUEST);
                let response = match request.unwrap() {
                    AnyRequest::Produce(request) => {
                        let data = &request.topic_data[0].partition_data[0];
                        let batch = data.records.to_bytes();
                        let parsed = corelog_client::batch::BatchHeader::parse(&batch).unwrap();
                        sequences.push(parsed.base_sequence);
                        match script.pop_front().unwrap_or(Step::Respond(ErrorCode::NONE)) {
                            Step::Close => {
                                keep = false;
                                continue;
                            }
                            Step::NoResponse => continue,
                            Step::Respond(code) => produce_response(code),
                        }
                    }
                    other => response_to(&other, port),
                };
                let bytes =
                    encode_any_response(header.correlation_id, header.version, &response).unwrap();
                stream.write_all(&bytes.into_bytes()).await.unwrap();
            }
            if keep {
                index += 1;
            } else {
                connections.swap_remove(index);
            }
        }
        idle = if was_idle { idle + 1 } else { 0 };
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    sequences
}

fn produce_response(error_code: ErrorCode) -> AnyResponse {
    AnyResponse::Produce(ProduceResponse {
        responses: vec![TopicProduceResponse {
            name: "t".into(),
            partition_responses: vec![PartitionProduceResponse {
                error_code,
                base_offset: 9,
                ..PartitionProduceResponse::default()
            }],
            ..TopicProduceResponse::default()
        }],
        ..ProduceResponse::default()
    })
}

fn response_to(request: &AnyRequest, port: u16) -> AnyResponse {
    match request {
        AnyRequest::ApiVersions(_) => {
            AnyResponse::ApiVersions(ApiVersionsResponse::advertising(|_| true))
        }
        AnyRequest::InitProducerId(_) => AnyResponse::InitProducerId(InitProducerIdResponse {
            producer_id: 5,
            ..InitProducerIdResponse::default()
        }),
        AnyRequest::Metadata(_) => AnyResponse::Metadata(MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: 1,
                host: "127.0.0.1".into(),
                port: i32::from(port),
                rack: None,
            }],
            topics: vec![MetadataResponseTopic {
                name: Some("t".into()),
                partitions: vec![MetadataResponsePartition {
                    leader_id: 1,
                    ..MetadataResponsePartition::default()
                }],
                ..MetadataResponseTopic::default()
            }],
            ..MetadataResponse::default()
        }),
        AnyRequest::DescribeConfigs(_) => AnyResponse::DescribeConfigs(DescribeConfigsResponse {
            results: vec![DescribeConfigsResult {
                configs: vec![DescribeConfigsResourceResult {
                    name: "corelog.durability".into(),
                    value: Some("one-disk".into()),
                    ..DescribeConfigsResourceResult::default()
                }],
                ..DescribeConfigsResult::default()
            }],
            ..DescribeConfigsResponse::default()
        }),
        other => panic!("unexpected request: {other:?}"),
    }
}

type Outcome = Result<Option<i64>, PublishError>;

/// Publishes two records in separate batches. Returns their outcomes and the sequences that the
/// broker received.
async fn publish(script: &[Step], settings: ProducerSettings) -> (Vec<Outcome>, Sequences) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let broker = tokio::spawn(serve(listener, script.iter().copied().collect()));
    let client_settings = ClientSettings {
        retry_backoff_ms: 1,
        request_timeout_ms: 200,
        ..ClientSettings::default()
    };
    let client = Client::connect(&address, client_settings).await.unwrap();
    let producer = Producer::start(client, settings);
    let mut outcomes = Vec::new();
    for value in ["one", "two"] {
        let record = ProducerRecord {
            value: Some(value.as_bytes()),
            ..ProducerRecord::to("t")
        };
        let published = producer.publish(&record).await;
        outcomes.push(published.map(|receipt| {
            assert_eq!(receipt.durability, Durability::OneDisk);
            receipt.offset
        }));
    }
    drop(producer);
    (outcomes, broker.await.unwrap())
}

fn settings() -> ProducerSettings {
    ProducerSettings {
        linger_ms: 0,
        retry_backoff_ms: 1,
        ..ProducerSettings::default()
    }
}

const STORED: Outcome = Ok(Some(9));

#[tokio::test]
async fn records_are_acknowledged_over_a_socket() {
    let (outcomes, sequences) = publish(&[], settings()).await;
    assert_eq!(outcomes, [STORED, STORED]);
    assert_eq!(sequences, [0, 1]);
}

#[tokio::test]
async fn batch_keeps_sequence_after_reconnect() {
    let (outcomes, sequences) = publish(&[Step::Close, Step::Close], settings()).await;
    assert_eq!(outcomes, [STORED, STORED]);
    assert_eq!(sequences, [0, 0, 0, 1]);
}

#[tokio::test]
async fn batch_is_resent_after_request_timeout() {
    let settings = ProducerSettings {
        request_timeout_ms: 50,
        ..settings()
    };
    let (outcomes, mut sequences) = publish(&[Step::NoResponse], settings).await;
    assert_eq!(outcomes, [STORED, STORED]);
    assert!(sequences.starts_with(&[0, 0]), "{sequences:?}");
    // On a busy machine, other requests can time out too.
    sequences.dedup();
    assert_eq!(sequences, [0, 1]);
}

#[tokio::test]
async fn rejected_record_does_not_block_next_record() {
    let script = [Step::Respond(ErrorCode::MESSAGE_TOO_LARGE)];
    let (outcomes, sequences) = publish(&script, settings()).await;
    let rejected = PublishFailure::Rejected {
        code: ErrorCode::MESSAGE_TOO_LARGE,
        message: None,
    };
    assert_eq!(outcomes, [Err(PublishError::Failed(rejected)), STORED]);
    assert_eq!(
        sequences,
        [0, 0],
        "the sequence restarts at 0 in the new epoch"
    );
}

#[tokio::test]
async fn lost_responses_yield_unknown_outcome_at_delivery_timeout() {
    for delivery_timeout_ms in [300, 1_200, 4_800] {
        let settings = ProducerSettings {
            delivery_timeout_ms,
            ..settings()
        };
        let (outcomes, received) = publish(&[Step::Close; 10_000], settings).await;
        // On a busy machine, the timeout can expire before the first request is sent.
        if !received.is_empty() {
            assert!(
                matches!(outcomes[0], Err(PublishError::Unknown(_))),
                "{outcomes:?}"
            );
            return;
        }
    }
    panic!("the broker received no Produce request");
}

#[tokio::test]
async fn http_port_and_closed_port_return_distinct_errors() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let other = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = [0; 16];
        stream.read_exact(&mut request).await.unwrap();
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .await
            .unwrap();
    });
    let opened = BrokerConnection::open(&address, ConnectionSettings::default(), 2_000).await;
    let error = opened.unwrap_err();
    assert!(matches!(error, ClientError::Protocol { .. }), "{error}");
    other.await.unwrap();
    let opened = BrokerConnection::open(&address, ConnectionSettings::default(), 2_000).await;
    assert!(matches!(opened.unwrap_err(), ClientError::Connect { .. }));
}
