//! The addresses at which [`crate::discovery`] has found other members.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use corelog_base::ids::BrokerId;
use corelog_metadata::{BROKERS_MAX, STRING_BYTES_MAX};

/// The most recently discovered address of each broker. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressBook(Arc<Mutex<HashMap<u64, Discovered>>>);

impl AddressBook {
    pub(crate) fn insert(&self, broker: BrokerId, address: String, resolved_from: Option<String>) {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let node = u64::from(broker.get());
        if address.len() <= STRING_BYTES_MAX
            && (table.len() < BROKERS_MAX || table.contains_key(&node))
        {
            table.insert(
                node,
                Discovered {
                    address,
                    resolved_from,
                },
            );
        }
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.values().map(|entry| entry.address.clone()).collect()
    }

    pub(crate) fn get(&self, node: u64) -> Option<String> {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.get(&node).map(|entry| entry.address.clone())
    }

    pub(crate) fn resolved_from(&self, address: &str) -> Option<String> {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = table.values().find(|entry| entry.address == address)?;
        entry.resolved_from.clone()
    }
}

#[derive(Debug)]
struct Discovered {
    address: String,
    /// The `host:port` that resolved to `address`, for verifying the broker's certificate.
    resolved_from: Option<String>,
}
