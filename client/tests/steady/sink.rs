//! A broker that acknowledges and discards all records.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use bytes::BytesMut;
use corelog_client::wire::frame::{decode_request_header, encode_any_response, take_frame};
use corelog_client::wire::{
    AnyRequest, AnyResponse, ApiVersionsResponse, DecodeLimits, DescribeConfigsResponse,
    DescribeConfigsResult, InitProducerIdResponse, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};

/// Starts a broker that runs until the process exits, and returns its address.
pub fn start() -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(stream, address.port()));
        }
    });
    Ok(address.to_string())
}

fn serve(mut stream: TcpStream, port: u16) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut chunk = vec![0; 1 << 18];
    let mut received = BytesMut::new();
    loop {
        let count = stream.read(&mut chunk)?;
        if count == 0 {
            return Ok(());
        }
        received.extend_from_slice(&chunk[..count]);
        while let Some(frame) = take_frame(&mut received, 1 << 24).unwrap() {
            let limits = DecodeLimits::REQUEST;
            let (header, body) = decode_request_header(frame, limits).unwrap();
            let request = AnyRequest::decode(header.api, header.version, body, limits).unwrap();
            let response = response_to(&request, port);
            let bytes = encode_any_response(header.correlation_id, header.version, &response);
            stream.write_all(&bytes.unwrap().into_bytes())?;
        }
    }
}

/// Metadata of the only broker.
pub fn broker(port: u16) -> MetadataResponseBroker {
    MetadataResponseBroker {
        node_id: 1,
        host: "127.0.0.1".into(),
        port: i32::from(port),
        rack: None,
    }
}

/// Metadata of a topic with one partition.
pub fn topic(name: &str) -> MetadataResponseTopic {
    MetadataResponseTopic {
        name: Some(name.into()),
        partitions: vec![MetadataResponsePartition {
            leader_id: 1,
            ..MetadataResponsePartition::default()
        }],
        ..MetadataResponseTopic::default()
    }
}

fn response_to(request: &AnyRequest, port: u16) -> AnyResponse {
    match request {
        AnyRequest::ApiVersions(_) => {
            AnyResponse::ApiVersions(ApiVersionsResponse::advertising(|_| true))
        }
        AnyRequest::InitProducerId(_) => {
            AnyResponse::InitProducerId(InitProducerIdResponse::default())
        }
        AnyRequest::DescribeConfigs(_) => AnyResponse::DescribeConfigs(DescribeConfigsResponse {
            results: vec![DescribeConfigsResult::default()],
            ..DescribeConfigsResponse::default()
        }),
        AnyRequest::Metadata(request) => {
            let names = request.topics.iter().flatten();
            let names = names.filter_map(|topic| topic.name.as_deref());
            AnyResponse::Metadata(MetadataResponse {
                brokers: vec![broker(port)],
                topics: names.map(topic).collect(),
                ..MetadataResponse::default()
            })
        }
        AnyRequest::Produce(request) => AnyResponse::Produce(produce_response(request)),
        other => panic!("unexpected request from a producer: {other:?}"),
    }
}

fn produce_response(request: &ProduceRequest) -> ProduceResponse {
    let topics = request.topic_data.iter();
    let topics = topics.map(|topic| TopicProduceResponse {
        name: topic.name.clone(),
        partition_responses: topic
            .partition_data
            .iter()
            .map(|data| PartitionProduceResponse {
                index: data.index,
                ..PartitionProduceResponse::default()
            })
            .collect(),
        ..TopicProduceResponse::default()
    });
    ProduceResponse {
        responses: topics.collect(),
        ..ProduceResponse::default()
    }
}
