//! A minimal blocking HTTP/1.1 client with one request in flight and bounded response sizes.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::time::Duration;

use serde_json::Value;

use crate::access::{Access, Stream};

/// Maximum size of a response body.
const BODY_BYTES_MAX: usize = 128 << 20;
/// Maximum length of a status or header line.
const LINE_BYTES_MAX: u64 = 16 << 10;
/// Must be long enough for long polls.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// Header names, in lowercase, and values.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the value of the first header called `name`, which must be lowercase.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        let found = headers.find(|(header, _)| header == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Parses the body as JSON.
    ///
    /// # Errors
    /// Returns `InvalidData`, with the start of the body, if parsing fails.
    pub fn json(&self) -> io::Result<Value> {
        serde_json::from_slice(&self.body).map_err(|error| {
            let text = String::from_utf8_lossy(&self.body);
            invalid(format!("invalid JSON response: {error}: {text:.500}"))
        })
    }
}

/// An open connection.
#[derive(Debug)]
pub struct Connection {
    address: String,
    /// The `Authorization` header line, or an empty string.
    authorization: String,
    stream: BufReader<Stream>,
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

impl Connection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    pub fn open(address: &str) -> io::Result<Self> {
        Self::open_as(address, &Access::default())
    }

    /// Connects with the TLS settings of `access`, and sends its credentials with every request.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    pub fn open_as(address: &str, access: &Access) -> io::Result<Self> {
        let stream = Stream::connect(address, access)?;
        stream.socket().set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let login = access.login.as_ref();
        let header = login.map(|login| format!("authorization: {}\r\n", login.authorization()));
        Ok(Self {
            authorization: header.unwrap_or_default(),
            address: address.to_owned(),
            stream: BufReader::new(stream),
        })
    }

    /// Sets the timeout for reading responses.
    ///
    /// # Errors
    /// Fails if the socket option cannot be set.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream
            .get_ref()
            .socket()
            .set_read_timeout(Some(timeout))
    }

    /// Sends a request with a JSON body and waits for the response.
    ///
    /// # Errors
    /// Fails on a connection error, a timeout, or an oversized or malformed response.
    pub fn request(&mut self, method: &str, path: &str, body: &[u8]) -> io::Result<Response> {
        self.request_with(method, path, "content-type: application/json\r\n", body)
    }

    /// Sends a request with custom header lines, each terminated by CRLF.
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn request_with(
        &mut self,
        method: &str,
        path: &str,
        header_lines: &str,
        body: &[u8],
    ) -> io::Result<Response> {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {}\r\n{}{header_lines}content-length: {}\r\n\r\n",
            self.address,
            self.authorization,
            body.len()
        );
        self.exchange(method, &[head.as_bytes(), body].concat())
    }

    /// Sends the head of a chunked POST. The response has status 100 if the broker awaits the body.
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn start_upload(&mut self, path: &str) -> io::Result<Response> {
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: {}\r\n{}content-type: application/octet-stream\r\n\
             transfer-encoding: chunked\r\nexpect: 100-continue\r\n\r\n",
            self.address, self.authorization
        );
        self.exchange("POST", head.as_bytes())
    }

    /// Sends the body after [`Connection::start_upload`].
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn finish_upload(&mut self, body: &[u8]) -> io::Result<Response> {
        let length = format!("{:x}\r\n", body.len());
        self.exchange(
            "POST",
            &[length.as_bytes(), body, b"\r\n0\r\n\r\n"].concat(),
        )
    }

    fn exchange(&mut self, method: &str, bytes: &[u8]) -> io::Result<Response> {
        self.stream.get_mut().write_all(bytes)?;
        let status_line = self.read_line()?;
        let status = status_line
            .split(' ')
            .nth(1)
            .and_then(|code| code.parse().ok())
            .ok_or_else(|| invalid(format!("invalid status line {status_line:?}")))?;
        let mut response = Response {
            status,
            headers: self.read_headers()?,
            body: Vec::new(),
        };
        let length = response.header("content-length").map(str::parse);
        response.body = match length.transpose() {
            // A HEAD response has the headers of a GET response but no body.
            _ if method == "HEAD" => Vec::new(),
            _ if response.header("transfer-encoding") == Some("chunked") => self.read_chunks()?,
            Ok(length) => self.read_bytes(length.unwrap_or(0))?,
            Err(_) => return Err(invalid("invalid content-length")),
        };
        Ok(response)
    }

    /// Returns a counter from `GET /metrics`, summed over cores and labels.
    ///
    /// # Errors
    /// Fails if the broker does not respond.
    pub fn counter(&mut self, name: &str) -> io::Result<u64> {
        let response = self.request("GET", "/metrics", b"")?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        let values = text.lines().filter_map(|line| {
            let rest = line.strip_prefix(name)?;
            rest.starts_with(['{', ' '])
                .then(|| rest.rsplit(' ').next())?
        });
        Ok(values.filter_map(|value| value.parse::<u64>().ok()).sum())
    }

    /// Posts JSON and returns the JSON response, or `Null` for an empty body.
    ///
    /// # Errors
    /// See [`Connection::request`]. Returns `InvalidData` for invalid JSON or a status of 300 or
    /// above.
    pub fn post(&mut self, path: &str, body: &Value) -> io::Result<Value> {
        let response = self.request("POST", path, body.to_string().as_bytes())?;
        if response.status >= 300 {
            let text = String::from_utf8_lossy(&response.body);
            return Err(invalid(format!(
                "POST {path}: status {}: {text:.500}",
                response.status
            )));
        }
        if response.body.is_empty() {
            return Ok(Value::Null);
        }
        response.json()
    }

    fn read_headers(&mut self) -> io::Result<Vec<(String, String)>> {
        let mut headers = Vec::new();
        loop {
            let line = self.read_line()?;
            match line.split_once(':') {
                None if line.is_empty() => return Ok(headers),
                None => return Err(invalid(format!("invalid header line {line:?}"))),
                Some((name, value)) => {
                    headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
                }
            }
        }
    }

    fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        let read = (&mut self.stream)
            .take(LINE_BYTES_MAX)
            .read_line(&mut line)?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end_matches(['\r', '\n']).to_owned())
    }

    fn read_bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        if length > BODY_BYTES_MAX {
            return Err(invalid(format!("response of {length} bytes is too large")));
        }
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn read_chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let line = self.read_line()?;
            let length = usize::from_str_radix(line.trim(), 16)
                .map_err(|_| invalid(format!("invalid chunk length {line:?}")))?;
            if body.len().saturating_add(length) > BODY_BYTES_MAX {
                return Err(invalid("chunked response is too large"));
            }
            body.extend(self.read_bytes(length)?);
            self.read_line()?;
            if length == 0 {
                return Ok(body);
            }
        }
    }
}
