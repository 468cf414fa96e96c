//! Upload sessions, download URLs, and the streamed bodies of large payloads.

use bytes::Bytes;
use corelog_api::payloads::SignedToken;
use corelog_batch::payload::PayloadRef;
use corelog_net::endpoint::Endpoint;
use corelog_net::http::payloads::{
    DownloadRequest, download_response, invalid_url, parse_object, payload_link, validate_upload,
};
use corelog_net::http::{HttpResponse, Message, Problem};
use corelog_runtime::channel::bounded;
use corelog_runtime::spawn_local;
use hyper::header::{HOST, HeaderName};

use super::service::transfers::{Download, Upload};
use crate::http::body::{ClientPace, ResponseBody, ResponseBytes};
use crate::http::context::RequestContext;

/// A client that sends this header verifies the digest itself, and needs all bytes to tell a corrupt
/// object from a lost connection.
const VERIFIES_DIGEST: HeaderName = HeaderName::from_static("corelog-verifies-digest");

/// The longest host name (RFC 1035) with a port. Every URL of a response repeats it.
const AUTHORITY_BYTES_MAX: usize = 254 + ":65535".len();

/// The scheme and authority of signed URLs. Every broker serves them, so they use the address that
/// the client has already reached, which may be that of a load balancer.
pub(crate) fn origin(context: &RequestContext) -> String {
    let is_tls = context.stream.is_tls();
    let is_valid = |host: &&str| {
        host.parse::<Endpoint>().is_ok() || format!("{host}:0").parse::<Endpoint>().is_ok()
    };
    match context
        .header(HOST)
        .filter(|host| host.len() <= AUTHORITY_BYTES_MAX)
        .and_then(|host| str::from_utf8(host).ok())
        .filter(is_valid)
    {
        Some(host) => format!("{}://{host}", if is_tls { "https" } else { "http" }),
        None => context.service.payloads().http_origin(is_tls, None),
    }
}

/// Sets the `payload_ref` of each message that refers to an object.
pub(crate) async fn link(context: &RequestContext, messages: &mut [Message]) {
    let mut urls = context.service.payloads().download_urls();
    for message in messages {
        if let Some(reference) = message.reference() {
            let url = urls.issue(&reference, &origin(context)).await.url;
            message.payload_ref = Some(Box::new(payload_link(&reference, url)));
        }
    }
}

pub(crate) async fn create_upload(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let (size, sha256) = validate_upload(&context.read_json().await?.parse()?)?;
    let session = context
        .service
        .payloads()
        .open_upload(topic, size, sha256, &origin(context))
        .await?;
    Ok(HttpResponse::json(201, &session))
}

pub(crate) async fn create_download(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let body: DownloadRequest = context.read_json().await?.parse()?;
    let reference = parse_object(body.object.as_bytes())?;
    let download = context
        .service
        .payloads()
        .locate(topic, reference, &origin(context))
        .await?;
    Ok(HttpResponse::json(200, &download))
}

/// Stores the body of a request to a signed URL.
pub(crate) async fn put_object(
    context: &mut RequestContext,
    _: &SignedToken,
) -> Result<HttpResponse, Problem> {
    let grant = context.service.grant().ok_or_else(invalid_url)?;
    let mut upload = context
        .service
        .transfers()
        .start_granted_upload(&grant, context.content_length())
        .await?;
    receive(context, Bytes::new(), &mut upload).await?;
    upload.finish().await?;
    Ok(HttpResponse::no_content())
}

/// Sends the payload of a signed URL.
pub(crate) async fn get_object(
    context: &mut RequestContext,
    _: &SignedToken,
) -> Result<HttpResponse, Problem> {
    let grant = context.service.grant().ok_or_else(invalid_url)?;
    let mut download = context
        .service
        .transfers()
        .download(grant.id, grant.size, grant.sha256)
        .await?;
    download.is_verified_by_client = context.header(VERIFIES_DIGEST).is_some();
    send(context, download, grant.size);
    Ok(download_response(None))
}

/// Sends the payload of a message that the client has read.
pub(crate) async fn read(
    context: &mut RequestContext,
    reference: PayloadRef,
    media_type: &'static str,
) -> Result<HttpResponse, Problem> {
    let download = context
        .service
        .transfers()
        .download(reference.id, reference.size, reference.sha256)
        .await?;
    send(context, download, reference.size);
    Ok(download_response(Some(media_type)))
}

/// Writes `prefix` and the unread part of the request body to `upload`.
pub(crate) async fn receive(
    context: &mut RequestContext,
    prefix: Bytes,
    upload: &mut Upload,
) -> Result<(), Problem> {
    upload.write(prefix).await?;
    context.body_reservation = None;
    if let Some((mut body, _)) = context.body.take() {
        let mut pace = ClientPace::default();
        while let Some(chunk) = pace.read(&mut body).await? {
            upload.write(chunk).await?;
        }
    }
    context.has_unread_body = false;
    Ok(())
}

/// Streams the response body from a task, which can disconnect a client that reads too slowly. If the
/// download fails, the body ends before its `Content-Length`, and hyper closes the connection.
fn send(context: &mut RequestContext, mut download: Download, size: u64) {
    let (sender, receiver) = bounded(1);
    context.response_stream = Some(ResponseBody::streamed(receiver, size));
    let service = context.service.clone();
    let stream = context.stream.clone();
    let permit = context.permit.take();
    spawn_local(async move {
        service.assign_task();
        let mut pace = ClientPace::default();
        let _permit = permit;
        while let Ok(Some((chunk, reservation))) = download.next().await {
            let bytes = chunk.len();
            match pace
                .write(bytes, sender.send(ResponseBytes::new(chunk, reservation)))
                .await
            {
                Some(Ok(())) => {}
                Some(Err(_)) => return,
                None => return stream.abort(),
            }
        }
    })
    .detach();
}
