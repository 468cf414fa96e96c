//! The broker's own use of its metrics, which no request takes part in.

use std::rc::Rc;

use super::alerts::evaluate_forever;
use crate::service::Service;
use crate::shard::Shard;

/// Keeps [`Shard::alerts`] up to date. The metrics are read with the broker's rights, and only operators see the result.
pub async fn watch_alerts(shard: Rc<Shard>) {
    evaluate_forever(&shard, || Service::for_broker(&shard)).await;
}
