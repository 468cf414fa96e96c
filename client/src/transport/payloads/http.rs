//! One HTTP/1.1 request to a signed URL, on a connection of its own.
//!
//! Invariants:
//! 1. Every wait has a timeout, and buffered input never exceeds [`HEAD_BYTES_MAX`] plus one read.
//! 2. Errors name only the host, because the rest of a signed URL is a credential.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use corelog_wire::UploadHeader;
use httparse::{EMPTY_HEADER, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::CHUNK_BYTES;
use crate::transport::clock::Clock;
use crate::transport::runtime::{Runtime, timeout_at};
use crate::transport::stream::Stream;

/// Maximum size of a response's status line and headers, or of the size line of a chunk.
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 100;
/// How much of an error response's body is quoted.
const ERROR_CHARACTERS_MAX: usize = 300;

/// The parts of an absolute URL.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Url<'a> {
    pub is_https: bool,
    /// The host and the optional port, exactly as they were signed.
    pub authority: &'a str,
    /// The path and the query.
    target: &'a str,
}

impl<'a> Url<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let (scheme @ ("http" | "https"), rest) = text.split_once("://")? else {
            return None;
        };
        let (authority, target) = rest.split_at(rest.find('/')?);
        let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic());
        is_printable.then_some(Self {
            is_https: scheme == "https",
            authority,
            target,
        })
    }

    /// The address as `host:port`.
    pub fn address(&self) -> String {
        match self.authority.rsplit_once(':') {
            Some((_, port)) if !port.ends_with(']') => self.authority.to_owned(),
            _ if self.is_https => format!("{}:443", self.authority),
            _ => format!("{}:80", self.authority),
        }
    }

    /// Encodes the request line and the headers. Later headers with the same name are omitted.
    pub fn request_head(&self, method: &str, headers: &[UploadHeader]) -> io::Result<String> {
        let mut head = format!("{method} {} HTTP/1.1\r\n", self.target);
        let mut names: Vec<&str> = Vec::new();
        let given = headers.iter().map(|header| (&*header.name, &*header.value));
        for (name, value) in given.chain([("host", self.authority), ("connection", "close")]) {
            if name.contains(char::is_control) || value.contains(char::is_control) {
                return Err(invalid("a request header contains a control character"));
            }
            if !names.iter().any(|seen| seen.eq_ignore_ascii_case(name)) {
                names.push(name);
                head += &format!("{name}: {value}\r\n");
            }
        }
        Ok(head + "\r\n")
    }
}

/// The status and the length of a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseHead {
    pub status: u16,
    pub content_length: Option<u64>,
}

/// What follows in the response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    /// This many bytes, and then the end.
    Remaining(u64),
    /// The size line of a chunk.
    ChunkSize,
    /// This many bytes of a chunk, and then a line break.
    Chunk(u64),
    /// All bytes until the connection closes.
    Unbounded,
}

/// A request and its response. The methods that read are cancel safe.
#[derive(Debug)]
pub(super) struct Exchange<R: Runtime> {
    stream: Stream<R::Stream>,
    received: BytesMut,
    body: Body,
    /// The timeout of each read or write.
    timeout_ms: u64,
}

impl<R: Runtime> Exchange<R> {
    pub fn new(stream: Stream<R::Stream>, timeout_ms: u64) -> Self {
        Self {
            stream,
            received: BytesMut::new(),
            body: Body::Remaining(0),
            timeout_ms,
        }
    }

    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stream = &mut self.stream;
        let written = async {
            stream.write_all(bytes).await?;
            stream.flush().await
        };
        within::<R, _>(self.timeout_ms, written).await
    }

    /// Reads the head of the final response.
    pub async fn response(&mut self) -> io::Result<ResponseHead> {
        loop {
            match self.parse_head()? {
                Some(head) if head.status >= 200 => return Ok(head),
                Some(_) => {}
                None => self.fill().await?,
            }
        }
    }

    fn parse_head(&mut self) -> io::Result<Option<ResponseHead>> {
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        let Status::Complete(head_bytes) = response.parse(&self.received).map_err(invalid)? else {
            return Ok(None);
        };
        let header = |name: &str| {
            let mut headers = response.headers.iter();
            let found = headers.find(|header| header.name.eq_ignore_ascii_case(name))?;
            str::from_utf8(found.value).ok()
        };
        let head = ResponseHead {
            status: response.code.unwrap_or_default(),
            content_length: header("content-length").and_then(|text| text.parse().ok()),
        };
        self.body = match header("transfer-encoding") {
            Some(_) => Body::ChunkSize,
            None => head.content_length.map_or(Body::Unbounded, Body::Remaining),
        };
        self.received.advance(head_bytes);
        Ok(Some(head))
    }

    /// Returns the next bytes of the body, or `None` at its end.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let buffered = self.received.len();
            match &mut self.body {
                Body::Remaining(0) => return Ok(None),
                Body::Remaining(remaining) | Body::Chunk(remaining @ 1..) if buffered > 0 => {
                    let taken = (*remaining).min(buffered as u64);
                    *remaining -= taken;
                    return Ok(Some(self.received.split_to(taken as usize).freeze()));
                }
                Body::Unbounded if buffered > 0 => return Ok(Some(self.received.split().freeze())),
                Body::Chunk(0) if buffered >= 2 => {
                    self.received.advance(2);
                    self.body = Body::ChunkSize;
                }
                Body::ChunkSize => match httparse::parse_chunk_size(&self.received) {
                    Ok(Status::Complete((_, 0))) => self.body = Body::Remaining(0),
                    Ok(Status::Complete((line_bytes, size))) => {
                        self.received.advance(line_bytes);
                        self.body = Body::Chunk(size);
                    }
                    Ok(Status::Partial) => self.fill().await?,
                    Err(_) => return Err(invalid("the response has an invalid chunk size")),
                },
                _ => self.fill().await?,
            }
        }
    }

    /// Describes an error response by its status and the start of its body.
    pub async fn describe(&mut self, status: u16) -> String {
        let body = self.next().await.ok().flatten().unwrap_or_default();
        let body = String::from_utf8_lossy(&body).replace(char::is_control, " ");
        if let Some((kind, detail)) = json_string(&body, "type").zip(json_string(&body, "detail")) {
            let text = format!("{kind}: {detail}");
            return format!("status {status} {text:.ERROR_CHARACTERS_MAX$}");
        }
        // An S3 error document continues with details of the signed request.
        let body = body.split("</Message>").next().unwrap_or_default();
        let body = body.rsplit("<Code>").next().unwrap_or_default();
        let body = body.replace("</Code>", ": ").replace("<Message>", "");
        format!("status {status} {body:.ERROR_CHARACTERS_MAX$}")
    }

    async fn fill(&mut self) -> io::Result<()> {
        if self.received.len() > HEAD_BYTES_MAX {
            return Err(invalid("the response headers are too long"));
        }
        if self.received.capacity() - self.received.len() < HEAD_BYTES_MAX {
            self.received.reserve(CHUNK_BYTES);
        }
        let read = self.stream.read_buf(&mut self.received);
        match within::<R, _>(self.timeout_ms, read).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// A string member of a broker's problem document (RFC 9457). Only the feature `admin` has a JSON parser.
fn json_string(document: &str, name: &str) -> Option<String> {
    let (_, rest) = document.split_once(&format!("\"{name}\":\""))?;
    let mut characters = rest.chars();
    let mut value = String::new();
    loop {
        match characters.next()? {
            '"' => return Some(value),
            '\\' => match characters.next()? {
                literal @ ('"' | '\\') => value.push(literal),
                escape => value.extend(['\\', escape]),
            },
            character => value.push(character),
        }
    }
}

/// Fails with `TimedOut` unless `operation` completes within `timeout_ms`.
pub(super) async fn within<R: Runtime, T>(
    timeout_ms: u64,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let result = timeout_at::<R, _>(Clock::default().instant(timeout_ms), operation).await;
    result.unwrap_or_else(|| {
        let message = format!("no progress for {timeout_ms} ms");
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    })
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "tokio")]
    #[tokio::test]
    async fn chunked_body_follows_an_interim_response() -> io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let stream = tokio::net::TcpStream::connect(listener.local_addr()?).await?;
        let mut exchange = Exchange::<crate::tokio::Tokio>::new(Stream::Plain(stream), 60_000);
        let response =
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
            2\r\nab\r\n3;x=y\r\ncde\r\n0\r\n\r\n";
        listener.accept().await?.0.write_all(response).await?;
        assert_eq!(exchange.response().await?.status, 200);
        let mut body = Vec::new();
        while let Some(chunk) = exchange.next().await? {
            body.extend(chunk);
        }
        assert_eq!(body, b"abcde");
        Ok(())
    }

    #[test]
    fn members_of_a_problem_are_unquoted() {
        let problem = r#"{"detail":"topic \"a\" is full","type":"cut"#;
        assert_eq!(
            json_string(problem, "detail").as_deref(),
            Some(r#"topic "a" is full"#)
        );
        assert_eq!(json_string(problem, "type"), None);
    }

    #[test]
    fn urls_get_default_ports_and_cannot_inject_headers() {
        let address = |text| Url::parse(text).map(|url| url.address());
        assert_eq!(address("https://s3/a?b=c").as_deref(), Some("s3:443"));
        assert_eq!(address("http://[::1]/a").as_deref(), Some("[::1]:80"));
        assert_eq!(address("http://[::1]:90/a").as_deref(), Some("[::1]:90"));
        for text in ["ftp://s3/a", "http://s3", "http://s3/a\r\nb: c", "/a"] {
            assert_eq!(address(text), None, "{text}");
        }
    }
}
