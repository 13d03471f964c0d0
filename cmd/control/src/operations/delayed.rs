//! Erases the delayed messages of a tenant.

use super::Answer;
use super::delayed_walk::{Place, READ_AT_ONCE, Step};
use crate::Control;
use crate::deletion::Erasure;
use std::sync::Arc;

/// Cancels all that a tenant has. Returns how many it has found.
pub(crate) async fn erase_delayed(control: &Arc<Control>, erasure: &Erasure<'_>) -> Answer<usize> {
    let first = Step { tenant: erasure.tenant.to_owned(), limit: READ_AT_ONCE, cancels: true, ..Step::default() };
    let (mut next, mut count) = (Some(Place::default()), 0);
    while let Some(from) = next {
        if !erasure.goes_on().await? {
            return Ok(0);
        }
        let found = Step { from, ..first.clone() }.take(control).await?;
        (count, next) = (count + found.messages.len(), found.next);
    }
    Ok(count)
}
