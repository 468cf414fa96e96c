//! The fixture of the client tests: one tenant on brokers that accept every kind of credential over TLS.

use std::fs;

use corelog_harness::issuer::IssuerKey;
use corelog_harness::scratch::Scratch;

use crate::deployment::Deployment;
use crate::security::{Secured, Setup};

pub const TENANT: &str = "shop";
pub const KEY: IssuerKey = IssuerKey(1);

/// A token that the brokers accept.
pub fn token(user: &str, lifetime_s: u32) -> String {
    KEY.token(user, lifetime_s.into())
}

/// The tenant `shop` with the admin `alice` and the user `bob`.
pub struct Shop<D> {
    pub secured: Secured<D>,
    _keys: Scratch,
}

impl<D: Deployment> Shop<D> {
    pub fn start(setup: Setup<D>) -> Self {
        let keys = Scratch::new("corelog-jwks").unwrap();
        let file = keys.path().join("keys.json");
        fs::write(&file, KEY.key_set()).unwrap();
        let secured = setup.tls().issuer(file.display(), None).start();
        secured.create_tenant(TENANT);
        secured.create_user(TENANT, "alice", "admin");
        secured.create_user(TENANT, "bob", "user");
        Self {
            secured,
            _keys: keys,
        }
    }

    /// Creates a topic with three partitions, and the minimal ACLs for `bob` to publish to it and to
    /// consume it in the group of the same name.
    pub fn create_topic_and_group(&self, name: &str) {
        self.secured.create_topic("alice", name, 3);
        for (operation, resource_type) in [("write", "topic"), ("read", "topic"), ("read", "group")]
        {
            self.secured
                .allow(TENANT, "bob", operation, resource_type, name);
        }
    }

    pub fn reauthentications(&self) -> u64 {
        self.secured.counter("corelog_reauthentications_total")
    }
}
