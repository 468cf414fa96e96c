//! An HTTP server that stands for the application behind a forwarder.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use corelog_harness::certificates::Identity;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

#[derive(Clone, Debug)]
pub struct Request {
    /// The request line and the headers.
    pub lines: Vec<String>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn values(&self, name: &str) -> Vec<&str> {
        let fields = self.lines.iter().filter_map(|line| line.split_once(": "));
        let named = fields.filter(|field| field.0 == name);
        named.map(|field| field.1).collect()
    }

    /// The value of a header that must occur once.
    #[track_caller]
    pub fn header(&self, name: &str) -> &str {
        let values = self.values(name);
        assert_eq!(values.len(), 1, "{name}: {:?}", self.lines);
        values[0]
    }

    pub fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }
}

/// Formats a response. `head` is the status, followed by any header lines.
pub fn response(head: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {head}\r\ncontent-length: {length}\r\n\r\n{body}")
}

/// Returns the response to a request. An empty one closes the connection.
type Handler = dyn Fn(&Request) -> String + Send + Sync;

#[derive(Default)]
struct Seen {
    requests: Vec<Request>,
    connections: Vec<TcpStream>,
}

/// Closes its port and its connections when it is dropped.
pub struct Application {
    listener: TcpListener,
    acceptor: Option<JoinHandle<()>>,
    seen: Arc<Mutex<Seen>>,
}

impl Application {
    pub fn start(port: u16, handler: impl Fn(&Request) -> String + Send + Sync + 'static) -> Self {
        Self::start_with(port, None, Arc::new(handler))
    }

    pub fn start_with(port: u16, identity: Option<&Identity>, handler: Arc<Handler>) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let tls = identity.map(tls_config);
        let seen = Arc::new(Mutex::new(Seen::default()));
        let (accepting, shared) = (listener.try_clone().unwrap(), Arc::clone(&seen));
        let acceptor = thread::spawn(move || {
            while let Ok((stream, _)) = accepting.accept() {
                let copy = stream.try_clone().unwrap();
                shared.lock().unwrap().connections.push(copy);
                let (tls, handler, seen) = (tls.clone(), Arc::clone(&handler), Arc::clone(&shared));
                thread::spawn(move || {
                    let _ = match tls.map(|config| ServerConnection::new(config).unwrap()) {
                        Some(tls) => serve(StreamOwned::new(tls, &stream), &*handler, &seen),
                        None => serve(&stream, &*handler, &seen),
                    };
                    let _ = stream.shutdown(Shutdown::Both);
                });
            }
        });
        Self {
            listener,
            acceptor: Some(acceptor),
            seen,
        }
    }

    pub fn requests(&self) -> Vec<Request> {
        self.seen.lock().unwrap().requests.clone()
    }

    pub fn connection_count(&self) -> usize {
        self.seen.lock().unwrap().connections.len()
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        // A shutdown of the listening socket makes `accept` fail.
        let socket = TcpStream::from(OwnedFd::from(self.listener.try_clone().unwrap()));
        socket.shutdown(Shutdown::Both).unwrap();
        self.acceptor.take().unwrap().join().unwrap();
        for connection in &self.seen.lock().unwrap().connections {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

fn tls_config(identity: &Identity) -> Arc<ServerConfig> {
    #[allow(deprecated, reason = "the broker uses the same provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let certificate = CertificateDer::from_pem_file(&identity.certificate_file).unwrap();
    let key = PrivateKeyDer::from_pem_file(&identity.key_file).unwrap();
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_no_client_auth();
    Arc::new(builder.with_single_cert(vec![certificate], key).unwrap())
}

fn serve(stream: impl Read + Write, handler: &Handler, seen: &Mutex<Seen>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    while !stream.fill_buf()?.is_empty() {
        let lines = stream.by_ref().lines();
        let lines = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let mut request = Request {
            lines: lines.collect::<io::Result<_>>()?,
            body: Vec::new(),
        };
        request.body = vec![0; request.header("content-length").parse().unwrap()];
        stream.read_exact(&mut request.body)?;
        seen.lock().unwrap().requests.push(request.clone());
        match handler(&request).as_bytes() {
            [] => break,
            response => stream.get_mut().write_all(response)?,
        }
    }
    Ok(())
}
