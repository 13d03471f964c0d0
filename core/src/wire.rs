//! Derives the form in which a type travels between nodes from its definition: see the macro `wire!`.
//!
//! Fields follow each other without names or padding. A number takes seven bits of each byte, and a list begins with
//! its length. A variant begins with its position, so a new one goes last.
//!
//! It differs from serde in that both ends know their link. So a time is converted to the reader's clock, a node or a
//! tenant to the reader's index, and a field can be left out for a node of an older release.

use crate::client::{Client, ClientInfo};
use crate::ids::{ConnRef, InboxSeq, NodeId, NodeIdx, PublisherKey, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use crate::message::{Message, QoS};
use crate::ports::{PortError, RetainedMessage, Via};
use crate::tenant::TenantName;
use crate::time::Instant;
use crate::version::LinkVersion;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::{NonZeroU16, NonZeroU32};
use core::time::Duration;
use smallvec::SmallVec;

/// The highest Subscription Identifier [MQTT5-3.8.2.1.2].
const SUBSCRIPTION_ID_MAX: u32 = 268_435_455;

/// The sending end of a link. It encodes messages and clients, because they travel as the records of bifro-range.
pub trait Sink {
    /// What is written so far.
    fn buffer(&mut self) -> &mut Vec<u8>;
    /// The version that the other node reads.
    fn version(&self) -> LinkVersion;
    /// The time of sending.
    fn now(&self) -> Instant;
    /// Writes a message.
    fn message(&mut self, message: &Message);
    /// Writes a client.
    fn client(&mut self, client: &ClientInfo);
    /// Writes a retained message.
    fn retained(&mut self, retained: &RetainedMessage);
}

/// The receiving end of a link. `None` always means that the input is invalid.
pub trait Source {
    /// What is not read yet.
    fn rest(&self) -> &[u8];
    /// Reads this many bytes.
    fn bytes(&mut self, count: usize) -> Option<&[u8]>;
    /// The version that the other node has written.
    fn version(&self) -> LinkVersion;
    /// The time of receipt.
    fn now(&self) -> Instant;
    /// The link.
    fn via(&self) -> Via;
    /// The tenant that the frame names, if any.
    fn tenant(&self) -> Option<TenantIdx>;
    /// The name of that tenant, if this shard knows it.
    fn tenant_name(&self) -> Option<&TenantName>;
    /// Reads a message.
    fn message(&mut self) -> Option<Arc<Message>>;
    /// Reads a client.
    fn client(&mut self) -> Option<Client>;
    /// Reads a retained message.
    fn retained(&mut self) -> Option<RetainedMessage>;

    /// Reads a list of bytes without copying it.
    fn byte_list(&mut self) -> Option<&[u8]>
    where
        Self: Sized,
    {
        let count = usize::take(self)?;
        self.bytes(count)
    }
}

/// A type that travels between nodes.
pub trait Wire: Sized {
    /// Writes the value.
    fn put(&self, out: &mut impl Sink);

    /// Reads a value. `None` if the input is invalid.
    fn take(from: &mut impl Source) -> Option<Self>;

    /// Writes a list. Bytes have a faster way.
    fn put_list(items: &[Self], out: &mut impl Sink) {
        items.len().put(out);
        for item in items {
            item.put(out);
        }
    }

    /// Reads a list. Each item takes at least one byte, which limits what a peer can make this node allocate.
    fn take_list(from: &mut impl Source) -> Option<Vec<Self>> {
        let count = usize::take(from).filter(|count| *count <= from.rest().len())?;
        let mut items = Vec::with_capacity(count.min(1_024));
        for _ in 0..count {
            items.push(Self::take(from)?);
        }
        Some(items)
    }
}

/// The parts of an enum's form, for a release that has numbered the variants differently.
pub trait Variants: Sized {
    /// The names of the variants, by position.
    const NAMES: &[&str];

    /// The position of this variant.
    fn position(&self) -> usize;
    /// Writes the fields of this variant.
    fn put_fields(&self, out: &mut impl Sink);
    /// Reads the fields of the variant at `position`.
    fn take_fields(position: usize, from: &mut impl Source) -> Option<Self>;
}

/// Defines a struct or an enum, and implements `Wire` for it. A variant has named fields, one
/// unnamed field, or none.
///
/// A field with `#[since(V0_6)]` is left out on links before that `LinkVersion`, and then arrives with its default
/// value. The attribute goes after the field's comment.
#[macro_export]
macro_rules! wire {
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident {
            $($(#[doc = $doc:literal])* $(#[since($since:ident)])? $field_vis:vis $field:ident: $type:ty),* $(,)?
        }
    ) => {
        $(#[$meta])*
        $vis struct $name {
            $($(#[doc = $doc])* $field_vis $field: $type),*
        }

        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut impl $crate::wire::Sink) {
                $($crate::wire!(@put &self.$field, out $(, $since)?);)*
            }

            fn take(from: &mut impl $crate::wire::Source) -> Option<Self> {
                Some(Self { $($field: $crate::wire!(@take $type, from $(, $since)?)),* })
            }
        }
    };
    (
        $(#[$meta:meta])*
        $vis:vis enum $name:ident {
            $(
                $(#[$variant_meta:meta])*
                $variant:ident
                $(($inner:ty))?
                $({ $($(#[doc = $doc:literal])* $(#[since($since:ident)])? $field:ident: $type:ty),* $(,)? })?
            ),* $(,)?
        }
    ) => {
        $(#[$meta])*
        $vis enum $name {
            $($(#[$variant_meta])* $variant $(($inner))? $({ $($(#[doc = $doc])* $field: $type),* })?),*
        }

        const _: () = {
            enum Position {
                $($variant),*
            }

            #[allow(unused_variables, reason = "an enum may have no fields")]
            impl $crate::wire::Variants for $name {
                const NAMES: &[&str] = &[$(stringify!($variant)),*];

                fn position(&self) -> usize {
                    match self {
                        $(Self::$variant { .. } => Position::$variant as usize),*
                    }
                }

                fn put_fields(&self, out: &mut impl $crate::wire::Sink) {
                    match self {
                        $(Self::$variant $(($crate::wire!(@bind inner, $inner)))? $({ $($field),* })? => {
                            $(<$inner as $crate::wire::Wire>::put(inner, out);)?
                            $($($crate::wire!(@put $field, out $(, $since)?);)*)?
                        })*
                    }
                }

                fn take_fields(position: usize, from: &mut impl $crate::wire::Source) -> Option<Self> {
                    $(if position == Position::$variant as usize {
                        return Some(
                            Self::$variant
                            $(($crate::wire!(@take $inner, from)))?
                            $({ $($field: $crate::wire!(@take $type, from $(, $since)?)),* })?
                        );
                    })*
                    None
                }
            }
        };

        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut impl $crate::wire::Sink) {
                $crate::wire::Wire::put(&$crate::wire::Variants::position(self), out);
                $crate::wire::Variants::put_fields(self, out);
            }

            fn take(from: &mut impl $crate::wire::Source) -> Option<Self> {
                $crate::wire::Variants::take_fields($crate::wire::Wire::take(from)?, from)
            }
        }
    };
    (@bind $name:ident, $type:ty) => { $name };
    (@put $value:expr, $out:ident) => { $crate::wire::Wire::put($value, $out) };
    (@put $value:expr, $out:ident, $since:ident) => {
        if $out.version() >= $crate::version::LinkVersion::$since {
            $crate::wire::Wire::put($value, $out);
        }
    };
    (@take $type:ty, $from:ident) => { <$type as $crate::wire::Wire>::take($from)? };
    (@take $type:ty, $from:ident, $since:ident) => {
        if $from.version() >= $crate::version::LinkVersion::$since {
            <$type as $crate::wire::Wire>::take($from)?
        } else {
            Default::default()
        }
    };
}

impl Wire for u8 {
    fn put(&self, out: &mut impl Sink) {
        out.buffer().push(*self);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        from.bytes(1).map(|bytes| bytes[0])
    }

    fn put_list(items: &[Self], out: &mut impl Sink) {
        items.len().put(out);
        out.buffer().extend_from_slice(items);
    }

    fn take_list(from: &mut impl Source) -> Option<Vec<Self>> {
        from.byte_list().map(<[u8]>::to_vec)
    }
}

impl Wire for u64 {
    fn put(&self, out: &mut impl Sink) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.buffer().push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.buffer().push(rest as u8);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        let (mut number, mut shift) = (0, 0);
        loop {
            let byte = u8::take(from)?;
            if shift == 63 && byte > 1 {
                return None;
            }
            number |= Self::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
    }
}

/// Lets each type travel as another one. The second function refuses what is invalid.
macro_rules! travels_as {
    ($($type:ty: $form:ty, $to:expr, $back:expr;)*) => {$(
        impl Wire for $type {
            fn put(&self, out: &mut impl Sink) {
                let to: fn(Self) -> $form = $to;
                to(*self).put(out);
            }

            fn take(from: &mut impl Source) -> Option<Self> {
                <$form>::take(from).and_then($back)
            }
        }
    )*};
}

travels_as! {
    bool: u8, u8::from, |byte| (byte <= 1).then_some(byte == 1);
    u16: u64, u64::from, |number| number.try_into().ok();
    u32: u64, u64::from, |number| number.try_into().ok();
    usize: u64, |count| count as u64, |number| number.try_into().ok();
    [u64; 2]: (u64, u64), Into::into, |pair| Some(pair.into());
    NonZeroU16: u16, Self::get, Self::new;
    // Only Subscription Identifiers have this type.
    NonZeroU32: u32, Self::get, |id| Self::new(id).filter(|_| id <= SUBSCRIPTION_ID_MAX);
    Duration: u64, |time| time.as_micros().try_into().unwrap_or(u64::MAX), |micros| Some(Self::from_micros(micros));
    QoS: u8, |qos| qos as u8, Self::from_bits;
    InboxSeq: u64, |seq| seq.0, |number| Some(Self(number));
    NodeId: u64, |id| id.0, |number| Some(Self(number));
    PublisherKey: u64, |key| key.0, |number| Some(Self(number));
    RangeIdx: u16, |range| range.0, |number| Some(Self(number));
    ReqId: u64, |req| req.0, |number| Some(Self(number));
    ShardId: u16, |shard| shard.0, |number| Some(Self(number));
    Slot: (u32, u32), |slot| (slot.index, slot.generation), |(index, generation)| Some(Self { index, generation });
    ConnRef: (NodeIdx, ShardId, Slot), |conn| (conn.node, conn.shard, conn.slot),
        |(node, shard, slot)| Some(Self { node, shard, slot });
    PortError: u8,
        |error| match error {
            Self::QuotaExceeded => 0,
            Self::NotOwner => 1,
            // A group member declines only to its own node.
            Self::Unavailable | Self::Declined(_) => 2,
        },
        |code| [Self::QuotaExceeded, Self::NotOwner, Self::Unavailable].get(usize::from(code)).copied();
}

/// Takes no bytes. Requests go over the sender's own link, and answers come back over it. So a message can name only
/// the node that has opened its link.
impl Wire for NodeIdx {
    fn put(&self, _: &mut impl Sink) {}

    fn take(from: &mut impl Source) -> Option<Self> {
        Some(match from.via() {
            Via::From(node, _) => node,
            Via::To(_) => Self::HERE,
        })
    }
}

/// Takes no bytes, because the frame around the message names the tenant.
impl Wire for TenantIdx {
    fn put(&self, _: &mut impl Sink) {}

    fn take(from: &mut impl Source) -> Option<Self> {
        from.tenant()
    }
}

/// A moment in the past travels as its age, because the clocks differ.
impl Wire for Instant {
    fn put(&self, out: &mut impl Sink) {
        out.now().since(*self).put(out);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        Some(from.now() - Duration::take(from)?)
    }
}

impl Wire for Arc<Message> {
    fn put(&self, out: &mut impl Sink) {
        out.message(self);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        from.message()
    }
}

/// A client must belong to the tenant of its frame, if that names one.
impl Wire for Client {
    fn put(&self, out: &mut impl Sink) {
        out.client(self);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        from.client().filter(|client| from.tenant_name().is_none_or(|name| **name == *client.tenant))
    }
}

impl Wire for RetainedMessage {
    fn put(&self, out: &mut impl Sink) {
        out.retained(self);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        from.retained()
    }
}

/// Lets each type travel as a list.
macro_rules! travels_as_list {
    ($(impl$(<$item:ident>)? for $type:ty: $element:ty, $to:expr, $back:expr;)*) => {$(
        impl$(<$item: Wire>)? Wire for $type {
            fn put(&self, out: &mut impl Sink) {
                let to: fn(&Self) -> &[$element] = $to;
                <$element>::put_list(to(self), out);
            }

            fn take(from: &mut impl Source) -> Option<Self> {
                <$element>::take_list(from).and_then($back)
            }
        }
    )*};
}

travels_as_list! {
    impl<T> for Vec<T>: T, |items| items, Some;
    impl<T> for Arc<[T]>: T, |items| items, |items| Some(items.into());
    impl for SmallVec<NonZeroU32, 1>: NonZeroU32, |items| items, |items| Some(items.into_iter().collect());
    impl for String: u8, |text| text.as_bytes(), |bytes| Self::from_utf8(bytes).ok();
    impl for Box<str>: u8, |text| text.as_bytes(), |bytes| String::from_utf8(bytes).ok().map(Into::into);
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut impl Sink) {
        T::put(self, out);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        T::take(from).map(Self::new)
    }
}

impl<T: Wire> Wire for Arc<T> {
    fn put(&self, out: &mut impl Sink) {
        T::put(self, out);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        T::take(from).map(Self::new)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut impl Sink) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        Some(if bool::take(from)? { Some(T::take(from)?) } else { None })
    }
}

impl<T: Wire> Wire for Result<T, PortError> {
    fn put(&self, out: &mut impl Sink) {
        self.is_err().put(out);
        match self {
            Ok(value) => value.put(out),
            Err(error) => error.put(out),
        }
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        Some(if bool::take(from)? { Err(PortError::take(from)?) } else { Ok(T::take(from)?) })
    }
}

/// Lets tuples travel field by field.
macro_rules! travels_as_fields {
    ($(($($type:ident $field:tt),*))*) => {$(
        impl<$($type: Wire),*> Wire for ($($type,)*) {
            fn put(&self, _out: &mut impl Sink) {
                $(self.$field.put(_out);)*
            }

            fn take(_from: &mut impl Source) -> Option<Self> {
                Some(($($type::take(_from)?,)*))
            }
        }
    )*};
}

travels_as_fields! { () (A 0, B 1) (A 0, B 1, C 2) }
