//! The value of `corelog.partitioner`, and its effect on the other settings ([`crate::placement`]).

use alloc::format;

use corelog_base::partitioner::KeyHashes;
use corelog_base::rejection::{DetailedRejection, Rejection};
use corelog_batch::KeyHash;
use minicbor::{Decode, Encode};

use super::Contract;
use crate::{Setting, TopicSettings};

/// How the keys of a topic are placed. A topic has none if it is `routed`, or if it has neither chosen a partitioner nor been
/// given a contract. In the latter case, it checks murmur2 from its first cutover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KeyPlacement {
    /// By any of these candidates.
    #[n(0)]
    Auto(#[n(0)] KeyHashes),
    /// By the one hash that the setting names.
    #[n(1)]
    Named(#[n(0)] KeyHashes),
    /// By the producers, without a check.
    #[n(2)]
    Client,
}

impl KeyPlacement {
    const NAMED_CODE: u8 = 0x20;
    const CLIENT_CODE: u8 = 0x40;

    /// The placement of a topic that had `current`, after `corelog.partitioner` is set to the valid `value`.
    pub(super) fn configured(current: Option<Self>, value: &str) -> Option<Self> {
        let named = KeyHash::ALL.into_iter().find(|hash| hash.name() == value);
        match (named, value) {
            // Tools write back the values that they have read, which must not start a check.
            (Some(KeyHash::Murmur2), _) if current.is_none() => None,
            (Some(hash), _) => Some(Self::Named(KeyHashes::only(hash))),
            (None, "auto") => {
                let candidates = current.and_then(Self::candidates);
                Some(Self::Auto(candidates.unwrap_or(KeyHashes::ALL)))
            }
            (None, "client") => Some(Self::Client),
            (None, _) => None,
        }
    }

    /// The value of `corelog.partitioner`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto(_) => "auto",
            Self::Named(hashes) => hashes.preferred().name(),
            Self::Client => "client",
        }
    }

    /// The hashes that producers may use, or `None` if they may use any partitioner.
    pub fn candidates(self) -> Option<KeyHashes> {
        match self {
            Self::Auto(hashes) | Self::Named(hashes) => Some(hashes),
            Self::Client => None,
        }
    }

    /// The positive number by which a mirror copies the placement.
    pub fn code(self) -> i8 {
        let code = match self {
            Self::Auto(hashes) => hashes.0,
            Self::Named(hashes) => Self::NAMED_CODE | hashes.0,
            Self::Client => Self::CLIENT_CODE,
        };
        code.cast_signed()
    }

    /// The inverse of [`Self::code`].
    pub fn from_code(code: i8) -> Option<Self> {
        let auto = (1..=KeyHashes::ALL.0).map(|bits| Self::Auto(KeyHashes(bits)));
        let named = KeyHash::ALL.map(|hash| Self::Named(KeyHashes::only(hash)));
        let mut all = auto.chain(named).chain([Self::Client]);
        all.find(|placement| placement.code() == code)
    }
}

impl TopicSettings {
    /// Whether the contract relies on all messages of a key being in one partition.
    pub fn has_key_contract(&self) -> bool {
        self.contract() != Contract::DeadLetter
    }

    /// Starts to check keys, for a topic that is created with a contract or is given one. A mirror follows its source instead.
    pub fn start_key_checks(&mut self) {
        if self.placement.is_some() || !self.has_key_contract() || self.mirror_source().is_some() {
            return;
        }
        self.placement = Some(if self.explicit.contains(Setting::Partitioner) {
            KeyPlacement::Named(KeyHashes::only(KeyHash::Murmur2))
        } else {
            KeyPlacement::Auto(KeyHashes::ALL)
        });
    }

    /// The hashes with which the keys of a topic that is not `routed` have been checked, if any.
    pub fn enforced_hashes(&self, has_slot_map: bool) -> Option<KeyHashes> {
        match self.placement {
            None => has_slot_map.then_some(KeyHashes::only(KeyHash::Murmur2)),
            Some(placement) if has_slot_map || self.has_key_contract() => placement.candidates(),
            Some(_) => None,
        }
    }

    /// Restricts changed settings to the hashes that have placed the stored keys (invariant 1 of [`crate::placement`]).
    ///
    /// # Errors
    /// [`Rejection::InvalidConfig`] if the settings name another hash.
    pub fn keep_hashes(&mut self, enforced: Option<KeyHashes>) -> Result<(), DetailedRejection> {
        match (&mut self.placement, enforced) {
            (Some(KeyPlacement::Auto(candidates)), Some(enforced)) => *candidates = enforced,
            (Some(KeyPlacement::Named(named)), Some(enforced))
                if named.intersection(enforced).is_empty() =>
            {
                let detail = format!(
                    "corelog.partitioner cannot change to {named}, because the topic's keys are placed with {enforced}; \
                     to accept that keys move and lose their order, set it to client first"
                );
                return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
            }
            _ => {}
        }
        Ok(())
    }
}
