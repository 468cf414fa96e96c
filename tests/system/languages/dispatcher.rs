//! The load of a webhook dispatcher: many accounts, of which some are slow, throttled or down until the test repairs them.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use corelog_harness::wait;
use serde_json::{Value, json};

use super::Guide;

const ACCOUNTS: usize = 1_000;
const PAYMENTS_PER_ACCOUNT: usize = 3;

#[derive(Clone, Copy, PartialEq)]
enum Health {
    Good,
    /// Does not answer. These are 40 accounts, which is more than a small pool of threads or connections can serve.
    Slow,
    /// Answers 429.
    Throttled,
    /// Answers 503.
    Down,
    /// Closes the connection.
    Broken,
}

fn health(account: usize) -> Health {
    match account % 100 {
        0..4 => Health::Slow,
        4..9 => Health::Throttled,
        9..12 => Health::Down,
        12..14 => Health::Broken,
        _ => Health::Good,
    }
}

fn accounts(kind: Health) -> impl Iterator<Item = usize> {
    (0..ACCOUNTS).filter(move |&account| health(account) == kind)
}

#[derive(Default)]
struct Account {
    requests: usize,
    /// The requests that wait for an answer, and that the handler has not given up.
    held: usize,
    /// The amounts, which count from 0, in the order of their first successful requests.
    booked: Vec<usize>,
    /// Whether a payment arrived before its predecessor had succeeded.
    was_overtaken: bool,
}

struct State {
    accounts: Vec<Account>,
    idempotency_keys: BTreeSet<String>,
    is_repaired: bool,
}

struct Bank {
    state: Mutex<State>,
}

impl Bank {
    /// Returns the bank and its port. It serves until the test process exits.
    fn start() -> (Arc<Self>, u16) {
        let bank = Arc::new(Self {
            state: Mutex::new(State {
                accounts: (0..ACCOUNTS).map(|_| Account::default()).collect(),
                idempotency_keys: BTreeSet::new(),
                is_repaired: false,
            }),
        });
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = bank.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let bank = shared.clone();
                thread::spawn(move || bank.serve(&stream));
            }
        });
        (bank, port)
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let head: Vec<_> = (&mut reader)
                .lines()
                .map_while(|line| line.ok().filter(|line| !line.is_empty()))
                .collect();
            if head.is_empty() {
                return Ok(());
            }
            let header = |wanted: &str| {
                let mut fields = head.iter().filter_map(|line| line.split_once(": "));
                let field = fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted));
                field.unwrap().1
            };
            let mut body = vec![0; header("content-length").parse().unwrap()];
            reader.read_exact(&mut body)?;
            let account = header("account").parse().unwrap();
            let amount = str::from_utf8(&body).unwrap().parse().unwrap();
            self.record_arrival(account, amount);
            if health(account) == Health::Slow {
                self.hold(account, stream)?;
            }
            let Some(status) = self.book(account, amount, header("idempotency-key")) else {
                return Ok(());
            };
            stream
                .write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
        }
    }

    fn record_arrival(&self, index: usize, amount: usize) {
        let account = &mut self.state.lock().unwrap().accounts[index];
        account.requests += 1;
        account.was_overtaken |= amount > account.booked.len();
    }

    /// Waits until the bank is repaired or the handler closes the connection.
    fn hold(&self, index: usize, stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(Duration::from_millis(100)))?;
        let is_open = || {
            let result = stream.peek(&mut [0]);
            result.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        self.state.lock().unwrap().accounts[index].held += 1;
        while is_open() && !self.state.lock().unwrap().is_repaired {}
        self.state.lock().unwrap().accounts[index].held -= 1;
        stream.set_read_timeout(None)
    }

    /// Returns the status and any headers of the response, or `None` to close the connection.
    fn book(&self, index: usize, amount: usize, idempotency_key: &str) -> Option<&'static str> {
        let mut state = self.state.lock().unwrap();
        if !state.is_repaired {
            match health(index) {
                Health::Good => {}
                Health::Throttled => return Some("429 Too Many Requests\r\nRetry-After: 3000"),
                Health::Down => return Some("503 Service Unavailable"),
                Health::Slow | Health::Broken => return None,
            }
        }
        if state.idempotency_keys.insert(idempotency_key.to_owned()) {
            state.accounts[index].booked.push(amount);
        }
        Some("200 OK")
    }

    fn sum(&self, kind: Health, count: impl Fn(&Account) -> usize) -> usize {
        let state = self.state.lock().unwrap();
        accounts(kind)
            .map(|index| count(&state.accounts[index]))
            .sum()
    }

    /// Waits until all payments of these accounts are booked, however long that takes, as long as more of them are.
    fn wait_for_payments(&self, kind: Health) {
        let booked = || self.sum(kind, |account| account.booked.len());
        let expected = accounts(kind).count() * PAYMENTS_PER_ACCOUNT;
        let mut reached = 0;
        while reached < expected {
            let description = format!("more than {reached} of {expected} payments");
            reached = wait::for_value(&description, || Some(booked()).filter(|&n| n > reached));
        }
    }
}

/// Healthy accounts finish while the others wait, and after the repair no payment is lost or out of order.
pub fn run(language: &'static str) {
    const UNHEALTHY: [Health; 4] = [
        Health::Slow,
        Health::Throttled,
        Health::Down,
        Health::Broken,
    ];
    let guide = Guide::start(language);
    guide.shell(
        "corelog topic alter payments -c corelog.retry.backoff.ms=100 \
         -c corelog.retry.backoff.max.ms=2000 -c corelog.retry.max.attempts=1000",
    );
    for amount in 0..PAYMENTS_PER_ACCOUNT {
        let payment =
            |key: usize| json!({ "message_key": key.to_string(), "payload": amount.to_string() });
        let messages: Vec<Value> = (0..ACCOUNTS).map(payment).collect();
        guide.publish(&messages);
    }
    let (bank, port) = Bank::start();
    let _services = guide.start_handler(port);

    wait::until("a request for every slow account at once", || {
        bank.sum(Health::Slow, |account| account.held.min(1)) == accounts(Health::Slow).count()
    });
    bank.wait_for_payments(Health::Good);
    for kind in UNHEALTHY {
        wait::until("a request for each unhealthy account", || {
            bank.sum(kind, |account| account.requests.min(1)) == accounts(kind).count()
        });
    }
    // Failures are retried meanwhile, but a throttled account waits for its Retry-After.
    let requests = |kind| bank.sum(kind, |account| account.requests);
    wait::until("the retries", || {
        requests(Health::Down) >= 3 * accounts(Health::Down).count()
    });
    assert!(requests(Health::Throttled) < 2 * accounts(Health::Throttled).count());

    bank.state.lock().unwrap().is_repaired = true;
    // A 429 may still be on its way to the broker, so one command is not always enough.
    wait::until("the throttled accounts", || {
        guide.shell("corelog group retry bank --topic payments");
        bank.sum(Health::Throttled, |account| account.booked.len().min(1))
            == accounts(Health::Throttled).count()
    });
    for kind in UNHEALTHY {
        bank.wait_for_payments(kind);
    }
    for (index, account) in bank.state.lock().unwrap().accounts.iter().enumerate() {
        assert_eq!(account.booked, Vec::from_iter(0..PAYMENTS_PER_ACCOUNT));
        assert!(!account.was_overtaken, "account {index}");
    }
}
