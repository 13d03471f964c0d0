//! Reads records from the spaces without blocking. Each [`Reader`] has its own file, and all use a `Scanner`.

mod load;
mod marking;
mod reads;
mod scanner;
mod warming;

#[cfg(test)]
pub(super) use load::LOAD_PAGE;
pub(super) use load::{Loads, Unread};
pub(super) use marking::Marking;
pub(super) use reads::Reads;
pub use reads::{Read, ReadDone, References};
pub(super) use scanner::Reader;
pub(super) use warming::Standbys;
