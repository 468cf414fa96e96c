#![allow(clippy::unwrap_used, clippy::panic)]

mod world;
mod leases;
mod suspects;
mod ordering;
mod limits;
mod replay;
mod gaps;
mod growth;
mod delays;
mod lanes;
mod runs;
mod outages;
mod shortage;
mod order_changes;

use alloc::vec;

use self::world::*;
use super::*;
use crate::rejection::Rejection;
use crate::share::{
    Availability, Contract, ErrorClass, Failure, Holder, LeaseRequest, Message, Outcome, Recipient,
    Settled, Settlement, ShareAction, ShareResponse, ShareSettings, SubscriptionKind, WorkerId,
};

const CONTRACTS: [Contract; 4] = [
    Contract::DeadLetter,
    Contract::ConvergeByVersion,
    Contract::PauseKey,
    Contract::PausePartition,
];

const LEASE_MS: u64 = 10_000;

fn nack(class: ErrorClass, delay_ms: Option<u64>) -> Outcome {
    Outcome::Nack(Failure {
        class,
        error: "the handler failed".into(),
        delay_ms,
    })
}

fn release() -> Outcome {
    nack(ErrorClass::Transient, None)
}

fn reject() -> Outcome {
    nack(ErrorClass::Permanent, None)
}

fn offsets(deliveries: &[Delivery]) -> Vec<u64> {
    deliveries.iter().map(Delivery::offset).collect()
}
