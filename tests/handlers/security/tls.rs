//! TLS on the client listeners.

use corelog_fixture::Broker;
use corelog_harness::certificates::Authority;
use corelog_harness::{http, wait};
use corelog_node::ClientAuth;
use corelog_runtime::IoBackend;
use corelog_steps::security::tls::failures;
use corelog_steps::security::{OPERATOR, batch};
use corelog_wire::ErrorCode;

use super::Setup;

#[test]
fn large_requests_and_responses_are_intact_on_both_backends() {
    for backend in [IoBackend::Auto, IoBackend::Epoll] {
        let secured = Setup::standalone()
            .tls()
            .configure(|options| options.settings.io_backend = backend)
            .start();
        secured.create_topic(OPERATOR, "orders", 1);
        let mut kafka = secured.broker(0).kafka().unwrap();
        for (offset, bytes) in (0..).zip([1, 16_384, 900_000]) {
            let sent = batch(1, bytes);
            assert_eq!(
                kafka.produce("orders", 0, sent.clone()).unwrap().error_code,
                ErrorCode::NONE
            );
            let fetched = kafka.fetch("orders", 0, offset).unwrap().records.to_bytes();
            // The broker sets the base offset and the leader epoch.
            assert!(fetched[16..] == sent[16..]);
        }
        let mut http = secured.broker(0).http().unwrap();
        let payload: Vec<u8> = (0..=250).cycle().take(250_000).collect();
        let header = "content-type: application/octet-stream\r\n";
        let published = http.request_with(
            "POST",
            "/v1/topics/orders/messages:publish",
            header,
            &payload,
        );
        assert_eq!(published.unwrap().status, 200);
        let header = "accept: application/octet-stream\r\n";
        let read = http.request_with(
            "GET",
            "/v1/topics/orders/partitions/0/messages/3",
            header,
            b"",
        );
        assert!(read.unwrap().body == payload);
        let last = kafka
            .half_close_after_request()
            .produce("orders", 0, batch(1, 1));
        assert_eq!(last.unwrap().base_offset, 4);
    }
}

#[test]
fn client_certificates_are_verified_and_can_be_required() {
    let mut secured = Setup::standalone().tls().start();
    let foreign = Authority::new().unwrap();
    let expired = secured.authority.issue_with(OPERATOR, |params| {
        params.not_after = rcgen::date_time_ymd(2001, 1, 1)
    });
    let identities = [
        Some(secured.authority.issue(OPERATOR)),
        None,
        Some(expired),
        Some(foreign.issue(OPERATOR)),
    ];
    let clients = identities.map(|identity| {
        secured
            .authority
            .access(identity.transpose().unwrap().as_ref())
            .unwrap()
    });
    let broker = &mut secured.cluster.brokers[0];
    let served = |broker: &Broker| {
        clients.each_ref().map(|client| {
            http::Connection::open_as(&broker.http_address(), client)
                .and_then(|mut connection| connection.request("GET", "/health/live", b""))
                .is_ok()
        })
    };
    assert_eq!(served(broker), [true, true, false, false]);

    broker.access = clients[0].clone();
    broker.restart_with(|options| options.settings.tls_client_auth = ClientAuth::Required);
    assert_eq!(served(broker), [true, false, false, false]);
    wait::for_state(
        || failures(broker, "client", "certificate"),
        |count| *count == 3,
    );
}
