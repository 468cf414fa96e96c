//! Object stores for system tests: a directory, and S3 servers behind a proxy that injects faults.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use crate::broker::free_ports;
use crate::http::Connection;
use crate::scratch::Scratch;
use crate::wait;

const BUCKET: &str = "bucket";
const USER: &str = "corelog";

/// Like [`all_files`], without the staging files of incomplete uploads. Those of a killed broker remain for an hour.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut paths = all_files(directory);
    paths.retain(|path| {
        !path
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().contains(&b'#'))
    });
    paths
}

/// Returns the files below `directory` in order, or none if it does not exist.
pub fn all_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let expand = |entry: fs::DirEntry| {
        if entry.file_type().is_ok_and(|file_type| file_type.is_dir()) {
            all_files(&entry.path())
        } else {
            vec![entry.path()]
        }
    };
    let mut paths: Vec<PathBuf> = entries.flat_map(expand).collect();
    paths.sort();
    paths
}

/// The arguments of `corelog serve` for a store in `directory`.
pub fn directory_arguments(directory: &Path) -> Vec<String> {
    let url = format!("file://{}", directory.display());
    vec![String::from("--object-store-url"), url]
}

/// An S3 server from `PATH` with one empty bucket. It is killed on drop.
#[derive(Debug)]
pub struct S3Server {
    /// All requests of brokers pass through this proxy, and so do presigned URLs.
    pub proxy: Proxy,
    /// The secret key that the server accepts.
    pub secret: String,
    port: u16,
    process: Child,
    scratch: Scratch,
}

impl S3Server {
    /// Starts MinIO, which passes the probe for presigned URLs unless [`Proxy::forward_unsigned_trailers`] is called.
    ///
    /// # Errors
    /// If `minio` is not installed.
    pub fn minio() -> io::Result<Self> {
        let scratch = Scratch::new("minio")?;
        let [port] = free_ports()?;
        fs::create_dir_all(scratch.path().join("data").join(BUCKET))?;
        let secret = String::from("first-secret-key");
        let process = spawn_minio(scratch.path(), port, &secret)?;
        let server = Self::new(scratch, port, secret, process)?;
        wait_for_success(port, "GET", "/minio/health/cluster");
        Ok(server)
    }

    /// Starts SeaweedFS, which accepts wrong checksums.
    ///
    /// # Errors
    /// If `weed` is not installed.
    pub fn seaweedfs() -> io::Result<Self> {
        let scratch = Scratch::new("seaweedfs")?;
        let ports = free_ports::<8>()?;
        let secret = String::from("first-secret-key");
        let mut command = server_command("weed", scratch.path())?;
        command.args([
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-s3",
            "-s3.port.iceberg=0",
        ]);
        command.args([
            "-master.telemetry=false",
            "-master.volumeSizeLimitMB=64",
            "-volume.max=32",
        ]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        for (name, ports) in ["s3", "filer", "master", "volume"]
            .iter()
            .zip(ports.chunks(2))
        {
            command.arg(format!("-{name}.port={}", ports[0]));
            command.arg(format!("-{name}.port.grpc={}", ports[1]));
        }
        command.envs([
            ("AWS_ACCESS_KEY_ID", USER),
            ("AWS_SECRET_ACCESS_KEY", &secret),
        ]);
        let server = Self::new(scratch, ports[0], secret, command.spawn()?)?;
        wait_for_success(ports[2], "POST", &format!("/buckets/{BUCKET}/"));
        wait_for_success(ports[0], "GET", "/status");
        Ok(server)
    }

    fn new(scratch: Scratch, port: u16, secret: String, process: Child) -> io::Result<Self> {
        let server = Self {
            proxy: Proxy::start(port)?,
            secret,
            port,
            process,
            scratch,
        };
        server.write_credentials()?;
        Ok(server)
    }

    /// The arguments of `corelog serve` for this store.
    pub fn arguments(&self) -> Vec<String> {
        let options = format!("endpoint=http://{},allow_http=true", self.proxy.address());
        let file = self.scratch.path().join("credentials");
        vec![
            format!("--object-store-url=s3://{BUCKET}/corelog"),
            format!("--object-store-options={options}"),
            format!("--object-store-options-file={}", file.display()),
        ]
    }

    /// Like [`S3Server::all_objects`], without the markers of the clusters.
    pub fn objects(&self) -> Vec<String> {
        let mut keys = self.all_objects();
        keys.retain(|key| !key.ends_with("/cluster"));
        keys
    }

    /// The keys of the objects in MinIO's bucket, in order.
    pub fn all_objects(&self) -> Vec<String> {
        let bucket = self.scratch.path().join("data").join(BUCKET);
        let paths = files(&bucket).into_iter();
        let key = |path: PathBuf| {
            Some(
                path.parent()?
                    .strip_prefix(&bucket)
                    .ok()?
                    .display()
                    .to_string(),
            )
        };
        paths
            .filter(|path| path.ends_with("xl.meta"))
            .filter_map(key)
            .collect()
    }

    /// Restarts MinIO with another secret key. Brokers use the old one until [`S3Server::write_credentials`].
    ///
    /// # Errors
    /// If the process cannot be killed or started.
    pub fn change_secret(&mut self, secret: &str) -> io::Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        self.secret = String::from(secret);
        self.process = spawn_minio(self.scratch.path(), self.port, secret)?;
        wait_for_success(self.port, "GET", "/minio/health/cluster");
        Ok(())
    }

    /// Writes the current credentials to the options file of the brokers.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_credentials(&self) -> io::Result<()> {
        let text = format!(
            "access_key_id = {USER}\nsecret_access_key = {}\n",
            self.secret
        );
        let staging = self.scratch.path().join("credentials.new");
        fs::write(&staging, text)?;
        fs::rename(&staging, staging.with_extension(""))
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn server_command(program: &str, directory: &Path) -> io::Result<Command> {
    let log = File::create(directory.join("server.log"))?;
    let mut command = Command::new(program);
    command.current_dir(directory).env("HOME", directory);
    command.stdout(log.try_clone()?).stderr(log);
    Ok(command)
}

fn spawn_minio(directory: &Path, port: u16, secret: &str) -> io::Result<Child> {
    server_command("minio", directory)?
        .args(["server", "data", "--address", &format!("127.0.0.1:{port}")])
        .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", secret)])
        .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
        // A fixed key enables server-side encryption.
        .env("MINIO_KMS_SECRET_KEY", format!("key:{}=", "A".repeat(43)))
        .spawn()
}

fn wait_for_success(port: u16, method: &str, path: &str) {
    wait::until("the S3 server is ready", || {
        Connection::open(&format!("127.0.0.1:{port}"))
            .and_then(|mut connection| connection.request_with(method, path, "", b""))
            .is_ok_and(|response| response.status < 300)
    });
}

/// What the proxy does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Responds with status 503 and does not forward the request.
    Unavailable,
    /// Neither forwards the request nor responds.
    Hang,
    /// Closes the connection without forwarding the request.
    Reset,
    /// Forwards the request and closes the connection in place of the response.
    LostResponse,
}

/// An HTTP proxy that serves one request per connection. Dropping it stops accepting connections.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    state: Arc<Mutex<ProxyState>>,
}

#[derive(Debug, Default)]
struct ProxyState {
    /// The fault, and the texts that the request line must contain.
    fault: Option<(Fault, Vec<String>)>,
    affected: usize,
    forwards_unsigned_trailers: bool,
}

impl Proxy {
    /// Starts a proxy for a local port.
    ///
    /// # Errors
    /// If no port can be bound.
    pub fn start(target: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let state = Arc::default();
        let weak: Weak<Mutex<ProxyState>> = Arc::downgrade(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if weak.strong_count() == 0 {
                    return;
                }
                let state = weak.clone();
                thread::spawn(move || serve(&client, target, &state));
            }
        });
        Ok(Self { port, state })
    }

    /// The `host:port` of the proxy.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Applies `fault` to every new request whose request line contains all of `patterns`, such as
    /// `["PUT ", "/topics/"]`. Replaces the previous fault and resets [`Proxy::affected`].
    pub fn inject(&self, fault: Fault, patterns: &[&str]) {
        let patterns = patterns
            .iter()
            .map(|pattern| String::from(*pattern))
            .collect();
        let mut state = lock(&self.state);
        state.fault = Some((fault, patterns));
        state.affected = 0;
    }

    /// Stops rejecting uploads with unsigned trailers, whose signature MinIO did not verify before April 2025.
    pub fn forward_unsigned_trailers(&self) {
        lock(&self.state).forwards_unsigned_trailers = true;
    }

    /// Ends the fault, and closes the connections of hanging requests.
    pub fn heal(&self) {
        lock(&self.state).fault = None;
    }

    /// The number of requests to which the last fault was applied.
    pub fn affected(&self) -> usize {
        lock(&self.state).affected
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state = Arc::default();
        // Wakes the listener, which then exits.
        let _ = TcpStream::connect(self.address());
    }
}

fn lock(state: &Mutex<ProxyState>) -> MutexGuard<'_, ProxyState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn serve(mut client: &TcpStream, target: u16, state: &Weak<Mutex<ProxyState>>) -> io::Result<()> {
    let mut request = BufReader::with_capacity(256 << 10, client);
    let lines = request.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let (Some(line), Some(current)) = (head.first(), state.upgrade()) else {
        return Ok(());
    };
    let matches = |(_, patterns): &(Fault, Vec<String>)| {
        patterns.iter().all(|pattern| line.contains(pattern))
    };
    let fault = lock(&current)
        .fault
        .clone()
        .filter(matches)
        .map(|injection| injection.0);
    lock(&current).affected += usize::from(fault.is_some());
    let is_rejected = !lock(&current).forwards_unsigned_trailers
        && head
            .iter()
            .any(|line| line.contains("UNSIGNED-PAYLOAD-TRAILER"));
    drop(current);
    let header = |line: &str, name: &str| {
        let value = line
            .to_ascii_lowercase()
            .strip_prefix(name)?
            .trim()
            .to_owned();
        Some(value)
    };
    let length = head
        .iter()
        .find_map(|line| header(line, "content-length:")?.parse().ok());
    let mut reject = |request: BufReader<_>, status: &str| {
        io::copy(&mut request.take(length.unwrap_or(0)), &mut io::sink())?;
        let response =
            format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        client.write_all(response.as_bytes())
    };
    match fault {
        None if is_rejected => reject(request, "403 Forbidden"),
        Some(Fault::Reset) => Ok(()),
        Some(Fault::Hang) => {
            let is_hanging = |state: Arc<_>| matches!(lock(&state).fault, Some((Fault::Hang, _)));
            while state.upgrade().is_some_and(is_hanging) {
                thread::sleep(Duration::from_millis(20));
            }
            Ok(())
        }
        Some(Fault::Unavailable) => reject(request, "503 Service Unavailable"),
        None | Some(Fault::LostResponse) => {
            let server = TcpStream::connect((Ipv4Addr::LOCALHOST, target))?;
            server.set_nodelay(true)?;
            client.set_nodelay(true)?;
            let kept = head
                .iter()
                .filter(|line| header(line, "connection:").is_none());
            let head: String = kept.map(|line| format!("{line}\r\n")).collect();
            (&server).write_all(format!("{head}connection: close\r\n\r\n").as_bytes())?;
            thread::scope(|scope| {
                scope.spawn(|| {
                    let _ = io::copy(&mut request, &mut &server);
                    // The server may respond before it has read the whole body.
                    let _ = io::copy(&mut request, &mut io::sink());
                    server.shutdown(Shutdown::Both)
                });
                let _ = match fault {
                    None => io::copy(&mut &server, &mut client),
                    Some(_) => io::copy(&mut &server, &mut io::sink()),
                };
                client.shutdown(Shutdown::Write)
            })
        }
    }
}
