//! The public items of `bifro_cmd` in release 0.4. This test does not compile if one of them is gone or has changed.
//!
//! Other programs use these items, so do not adapt a line here. A function that needs another argument gets a new name.
//! New items, fields and variants are allowed. `_` stands for a type that other programs cannot name.
#![allow(dead_code, clippy::type_complexity, reason = "the signatures are written out only for the compiler")]

/// The type implements these traits.
macro_rules! implements {
    ($type:ty: $($bound:path),*) => {{
        fn check<T>() where $(T: $bound),* {}
        check::<$type>();
    }};
}

/// The struct or variant has these fields.
macro_rules! has {
    ($($name:ident)::+ => $($field:tt: $type:ty),+) => {{
        use $($name)::+ as Item;
        $(#[allow(irrefutable_let_patterns, reason = "a struct always matches")]
        let _ = |item| {
            if let Item { $field: ref value, .. } = item {
                // Unlike a reference, an option of it is never coerced to another type.
                let value = Some(value);
                let _: Option<&$type> = value;
            }
        };)+
    }};
}

mod access;
mod process;
