//! Performs the engine's requests to the object store.

use std::rc::Rc;

use corelog_engine::effect::Event;
use corelog_engine::store::{StoreError, StoreId, StoreRequest, StoreResponse};
use corelog_runtime::spawn_local;
use corelog_store::{Error, Store};

use super::Shard;

/// Sends the request in a task, which passes the result to the engine. The engine limits its requests, and
/// the store applies the timeout and logs failures.
pub(super) fn spawn(shard: &Rc<Shard>, id: StoreId, request: StoreRequest) {
    let shard = Rc::clone(shard);
    spawn_local(async move {
        let result = match &shard.context.settings.store {
            Some(store) => perform(store, request).await.map_err(|error| match error {
                Error::NotFound => StoreError::NotFound,
                _ => StoreError::Unavailable,
            }),
            None => {
                tracing::error!("the cluster uses an object store, but object_store_url is not set on this broker");
                Err(StoreError::Unavailable)
            }
        };
        shard.step(Event::Store { id, result });
    })
    .detach();
}

async fn perform(store: &Store, request: StoreRequest) -> Result<StoreResponse, Error> {
    Ok(match request {
        StoreRequest::Put { path, parts } => {
            store.put(&path, parts).await?;
            StoreResponse::Done
        }
        StoreRequest::Get { path, range } => {
            StoreResponse::Data(store.get_range(&path, range).await?)
        }
        StoreRequest::Compare { path, parts } => StoreResponse::Compared {
            is_equal: store.compare(&path, parts).await?,
        },
        StoreRequest::Head { path } => StoreResponse::Size(store.head(&path).await?),
        StoreRequest::List {
            prefix,
            after,
            limit,
        } => {
            let objects = store.list(&prefix, after.as_deref(), limit).await?;
            StoreResponse::Listed(objects.into_iter().map(|object| object.path).collect())
        }
        StoreRequest::Delete { paths } => {
            store.delete(paths).await?;
            StoreResponse::Done
        }
    })
}
