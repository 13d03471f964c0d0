//! Publishes messages.

use super::{Route, serve};
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::{Batch, NewMessage, Receipt, Receipts, route};
use bifro_api_types::request::Body;
use bifro_control::Control;
use bifro_control::operations::Answer;
use bifro_control::operations::messages::{deliver, outgoing};
use std::sync::Arc;

/// Messages in a batch at most.
const BATCH_MAX: usize = 1_000;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::Publish, publish), serve(route::PublishBatch, publish_batch)]
}

async fn publish(control: Arc<Control>, who: Principal, Body(new): Body<NewMessage>) -> Answer<Receipt> {
    let mut receipt = deliver(&control, &[outgoing(&control.local, &who, new, &mut None).await?]).await.remove(0);
    receipt.problem.take().map_or(Ok(receipt), Err)
}

async fn publish_batch(control: Arc<Control>, who: Principal, Body(batch): Body<Batch>) -> Answer<Receipts> {
    if batch.messages.len() > BATCH_MAX {
        return Err(Problem::invalid("messages", format!("a batch has at most {BATCH_MAX} messages: send several")));
    }
    let (mut messages, mut can_delay) = (Vec::new(), None);
    for (at, new) in batch.messages.into_iter().enumerate() {
        let checked = outgoing(&control.local, &who, new, &mut can_delay).await;
        messages.push(checked.map_err(|problem| problem.within(&format!("messages[{at}]")))?);
    }
    let receipts = deliver(&control, &messages).await;
    Ok(Receipts { failed: receipts.iter().filter(|receipt| receipt.problem.is_some()).count(), receipts })
}
