//! State that most of its owners do not have, at the cost of one pointer.

use alloc::boxed::Box;
use core::ops::Deref;

/// A type with a value that holds nothing.
pub trait Empty: Default + 'static {
    /// The default value.
    const EMPTY: &Self;

    /// Whether replacing it with [`Empty::EMPTY`] would lose nothing.
    fn is_empty(&self) -> bool;
}

/// A value that is allocated at its first change. Until then it reads as empty.
#[derive(Debug, Default)]
pub struct Sparse<T>(Option<Box<T>>);

impl<T: Empty> Sparse<T> {
    /// An empty value.
    pub const fn new() -> Self {
        Self(None)
    }

    /// The value, to change it.
    #[inline]
    pub fn to_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }

    /// The value, for changes that would do nothing to an empty one.
    #[inline]
    pub fn get_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Frees the value if it is empty.
    #[inline]
    pub fn trim(&mut self) {
        if self.0.as_ref().is_some_and(|value| value.is_empty()) {
            self.0 = None;
        }
    }

    /// Whether it takes memory.
    pub const fn is_allocated(&self) -> bool {
        self.0.is_some()
    }
}

impl<T: Empty> Deref for Sparse<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}
