//! A virtual network on one machine, with two-way, one-way and per-port network partitions.
//!
//! Each host is a network namespace connected to a bridge by a veth pair. The test process is also
//! on the bridge, so it reaches every host during a partition. Blocked packets are dropped at the
//! receiver, so the sender gets no error, as with a real link failure. Requires root, `ip` and
//! `nft`.
//!
//! Namespaces and devices are named after the creating process's ID and removed on drop. If that
//! process is killed, the next run removes them.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// The directory in which `ip` registers network namespaces.
const NAMESPACES: &str = "/run/netns";

/// Prefix of namespace, bridge and veth names, followed by a process ID. Device names are limited
/// to 15 characters.
const NAME_PREFIX: &str = "cl";

/// Subnets are allocated starting at `10.64.0.0/24`.
const FIRST_SUBNET: u32 = 0x0a40_0000;
const SUBNET_COUNT: u32 = 64 * 256;

/// One host of a network.
#[derive(Clone, Debug)]
pub struct Host {
    /// Name of the network namespace.
    namespace: String,
    /// The host's IP address.
    pub address: Ipv4Addr,
}

impl Host {
    /// Returns a command that runs `program` on this host. `nsenter` does not fork, so the child's
    /// process ID is the program's.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={NAMESPACES}/{}", self.namespace))
            .arg(program);
        command
    }

    /// Runs an `nft` script on this host.
    pub(super) fn apply_rules(&self, rules: &str) -> io::Result<()> {
        let mut nft = self.command("nft");
        let mut nft = nft.args(["-f", "-"]).stdin(Stdio::piped()).spawn()?;
        if let Some(mut input) = nft.stdin.take() {
            input.write_all(rules.as_bytes())?;
        }
        if nft.wait()?.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("nft rejected the rules: {rules}")))
        }
    }
}

/// A set of hosts connected by a bridge.
#[derive(Debug)]
pub struct Network {
    bridge: String,
    /// The address at which the hosts reach the test process.
    pub address: Ipv4Addr,
    hosts: Vec<Host>,
}

impl Network {
    /// Creates a network with the given number of hosts.
    ///
    /// # Errors
    /// Fails if the process lacks privileges or a required program is missing.
    pub fn new(hosts: usize) -> io::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        remove_leftovers();
        let pid = std::process::id();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let subnet = pid.wrapping_mul(16).wrapping_add(number) % SUBNET_COUNT;
        let address = |host: u32| Ipv4Addr::from_bits(FIRST_SUBNET + (subnet << 8) + host);
        let name = format!("{NAME_PREFIX}{pid}n{number}");
        let mut network = Self {
            bridge: format!("{name}b"),
            address: address(1),
            hosts: Vec::new(),
        };
        let bridge = network.bridge.as_str();
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("address add {}/24 dev {bridge}", address(1)))?;
        ip(&format!("link set {bridge} up"))?;
        for index in 0..hosts as u32 {
            let veth = format!("{name}h{index}");
            let host = Host {
                namespace: veth.clone(),
                address: address(index + 2),
            };
            ip(&format!("netns add {veth}"))?;
            network.hosts.push(host.clone());
            let peer_options = format!("type veth peer name eth0 netns {veth}");
            ip(&format!("link add {veth} {peer_options}"))?;
            ip(&format!("link set {veth} master {} up", network.bridge))?;
            let namespace_option = format!("-n {veth}");
            let address = host.address;
            ip(&format!(
                "{namespace_option} address add {address}/24 dev eth0"
            ))?;
            ip(&format!("{namespace_option} link set eth0 up"))?;
            ip(&format!("{namespace_option} link set lo up"))?;
            host.apply_rules(
                "table inet corelog { chain inbound { type filter hook input priority 0; }; }\n",
            )?;
        }
        Ok(network)
    }

    /// The hosts, in order.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Drops all packets from host `from` to host `to`. The reverse direction is unaffected.
    ///
    /// # Errors
    /// Fails if `nft` fails.
    pub fn block(&self, from: usize, to: usize) -> io::Result<()> {
        self.drop_packets(from, to, "")
    }

    /// Drops a random `percent` of the packets from host `from` to host `to`.
    ///
    /// # Errors
    /// See [`Network::block`].
    pub fn lose_packets(&self, from: usize, to: usize, percent: u32) -> io::Result<()> {
        self.drop_packets(from, to, &format!("numgen random mod 100 < {percent}"))
    }

    /// Drops packets between two hosts in both directions.
    ///
    /// # Errors
    /// See [`Network::block`].
    pub fn partition(&self, first: usize, second: usize) -> io::Result<()> {
        self.block(first, second)?;
        self.block(second, first)
    }

    /// Drops TCP traffic on `ports` between all hosts, for both existing and new connections.
    ///
    /// # Errors
    /// See [`Network::block`].
    pub fn block_ports(&self, ports: &[u16]) -> io::Result<()> {
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let ports = ports.join(", ");
        for to in 0..self.hosts.len() {
            for from in (0..self.hosts.len()).filter(|from| *from != to) {
                self.drop_packets(from, to, &format!("tcp dport {{ {ports} }}"))?;
                self.drop_packets(from, to, &format!("tcp sport {{ {ports} }}"))?;
            }
        }
        Ok(())
    }

    /// Drops new connections from host `from` to `port` of host `to`. Established ones are unaffected.
    ///
    /// # Errors
    /// See [`Network::block`].
    pub fn block_new_connections(&self, from: usize, to: usize, port: u16) -> io::Result<()> {
        self.drop_packets(from, to, &format!("tcp dport {port} tcp flags syn"))
    }

    fn drop_packets(&self, from: usize, to: usize, selector: &str) -> io::Result<()> {
        let sender = self.hosts[from].address;
        let rule = format!("add rule inet corelog inbound ip saddr {sender} {selector} drop\n");
        self.hosts[to].apply_rules(&rule)
    }

    /// Restores all links.
    ///
    /// # Errors
    /// See [`Network::block`].
    pub fn heal(&self) -> io::Result<()> {
        let mut hosts = self.hosts.iter();
        hosts.try_for_each(|host| host.apply_rules("flush chain inet corelog inbound\n"))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in &self.hosts {
            remove_namespace(&host.namespace);
        }
        let _ = ip(&format!("link del {}", self.bridge));
    }
}

/// Keeps the current thread, and the threads and processes that it starts, in a network namespace that has only a loopback
/// interface. Chromium aborts its requests when an interface appears, as it does whenever another test creates a [`Network`].
#[derive(Debug)]
pub struct Isolation {
    original: fs::File,
}

impl Isolation {
    /// Returns `None` without the privileges for a namespace. No test can create a [`Network`] then.
    ///
    /// # Errors
    /// Fails if the loopback interface cannot be started.
    #[allow(unsafe_code)]
    pub fn enter() -> io::Result<Option<Self>> {
        let original = fs::File::open("/proc/thread-self/ns/net")?;
        // SAFETY: the call takes no pointers, and affects only this thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            return Ok(None);
        }
        let isolation = Self { original };
        ip("link set lo up")?;
        Ok(Some(isolation))
    }
}

impl Drop for Isolation {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: the descriptor is open, and the call affects only this thread.
        unsafe { libc::setns(self.original.as_raw_fd(), libc::CLONE_NEWNET) };
    }
}

/// Runs `ip` with space-separated arguments.
fn ip(arguments: &str) -> io::Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(format!("ip {arguments}: {stderr}")))
}

/// Kills the processes in a namespace, then removes it and its veth pair.
fn remove_namespace(name: &str) {
    let pids = Command::new("ip").args(["netns", "pids", name]).output();
    let pids = pids.map_or(Vec::new(), |output| output.stdout);
    let processes = String::from_utf8_lossy(&pids).into_owned();
    for pid in processes.split_whitespace() {
        let _ = Command::new("kill").args(["-KILL", pid]).status();
    }
    // The namespace lives until its last socket closes, so delete the veth pair explicitly.
    let _ = ip(&format!("link del {name}"));
    let _ = ip(&format!("netns del {name}"));
}

/// Parses the creator's process ID from a name generated by this module.
fn owner_pid(name: &str) -> Option<u32> {
    let rest = name.strip_prefix(NAME_PREFIX)?;
    let (pid, _) = rest.split_once('n')?;
    pid.parse().ok()
}

fn remove_leftovers() {
    let names = |directory: &str| -> Vec<String> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let is_orphaned = |name: &String| {
            let pid = owner_pid(name).map(|pid| format!("/proc/{pid}"));
            pid.is_some_and(|pid| !Path::new(&pid).exists())
        };
        names.filter(is_orphaned).collect()
    };
    for namespace in names(NAMESPACES) {
        remove_namespace(&namespace);
    }
    for device in names("/sys/class/net") {
        let _ = ip(&format!("link del {device}"));
    }
}
