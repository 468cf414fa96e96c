//! Hosts the object catalog and the transaction coordinator, which need nothing else from the core.

use alloc::boxed::Box;
use core::convert::Infallible;

use super::Hosted;
use crate::context::{Environment, PartitionEffect};
use crate::core_state::calls::LogKind;
use crate::core_state::context::CoreContext;
use crate::metadata::MetadataRecord;
use crate::objects::{Catalog, ObjectResponse};
use crate::partition::Replica;
use crate::request::Response;
use crate::transaction::{Coordinator, TransactionResponse};

impl Hosted for Catalog {
    const KIND: LogKind = LogKind::Catalog;

    type Settings = ();

    fn create(replica: &Replica, (): &(), env: &Environment) -> Option<Self> {
        let is_catalog = env.image.objects_topic()?.id == replica.partition().topic;
        is_catalog.then(|| Self::new(&env.settings.store))
    }

    fn envelope(response: ObjectResponse) -> Response {
        Response::Object(response)
    }

    fn perform(&mut self, record: Box<MetadataRecord>, cx: &mut CoreContext) {
        cx.emit(PartitionEffect::Propose(*record));
    }
}

impl Hosted for Coordinator {
    const KIND: LogKind = LogKind::Transactions;

    type Settings = ();

    fn create(replica: &Replica, (): &(), env: &Environment) -> Option<Self> {
        let is_coordinator = env.image.transactions_topic()?.id == replica.partition().topic;
        is_coordinator.then(Self::new)
    }

    fn envelope(response: TransactionResponse) -> Response {
        Response::Transaction(response)
    }

    fn perform(&mut self, _: Infallible, _: &mut CoreContext) {}
}
