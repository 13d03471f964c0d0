//! The messages of Sparkplug's schema, with the fields that are read.
//!
//! Repeated messages stay bytes until they are needed. So two bytes of a payload cannot take hundreds in memory.

use bytes::Bytes;

/// A value, before its type says what it means.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scalar<'a> {
    Integer(u64),
    Float(f32),
    Double(f64),
    Boolean(bool),
    Text(&'a [u8]),
}

/// Declares a message that has a [`Scalar`] in the fields with these six numbers.
macro_rules! with_scalar {
    ($name:ident, $int:tt $long:tt $float:tt $double:tt $boolean:tt $text:tt, { $($fields:tt)* }) => {
        #[derive(Clone, PartialEq, prost::Message)]
        pub(super) struct $name {
            $($fields)*
            /// It should have 32 bits, but some libraries send a negative number with 64.
            #[prost(uint64, optional, tag = $int)]
            pub(super) int: Option<u64>,
            #[prost(uint64, optional, tag = $long)]
            pub(super) long: Option<u64>,
            #[prost(float, optional, tag = $float)]
            pub(super) float: Option<f32>,
            #[prost(double, optional, tag = $double)]
            pub(super) double: Option<f64>,
            #[prost(bool, optional, tag = $boolean)]
            pub(super) boolean: Option<bool>,
            #[prost(bytes = "bytes", optional, tag = $text)]
            pub(super) text: Option<Bytes>,
        }

        impl $name {
            pub(super) fn scalar(&self) -> Option<Scalar<'_>> {
                (self.int.or(self.long).map(Scalar::Integer))
                    .or(self.float.map(Scalar::Float))
                    .or(self.double.map(Scalar::Double))
                    .or(self.boolean.map(Scalar::Boolean))
                    .or(self.text.as_deref().map(Scalar::Text))
            }
        }
    };
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Payload {
    #[prost(uint64, optional, tag = "1")]
    pub(super) timestamp: Option<u64>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) metrics: Vec<Bytes>,
    #[prost(uint64, optional, tag = "3")]
    pub(super) seq: Option<u64>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(super) uuid: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub(super) body: Option<Bytes>,
}

with_scalar!(Metric, "10" "11" "12" "13" "14" "15", {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) name: Bytes,
    #[prost(uint64, optional, tag = "2")]
    pub(super) alias: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub(super) timestamp: Option<u64>,
    /// 0 if it is unknown.
    #[prost(uint32, tag = "4")]
    pub(super) datatype: u32,
    #[prost(bool, tag = "5")]
    pub(super) is_historical: bool,
    #[prost(bool, tag = "6")]
    pub(super) is_transient: bool,
    #[prost(bool, tag = "7")]
    pub(super) is_null: bool,
    /// Not in Sparkplug: the device of a metric that the death of its edge node has made stale. A dead letter keeps it.
    #[prost(string, optional, tag = "1000")]
    pub(super) device: Option<String>,
    /// A [`PropertySet`].
    #[prost(bytes = "bytes", optional, tag = "9")]
    pub(super) properties: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "16")]
    pub(super) bytes: Option<Bytes>,
    /// A [`DataSet`].
    #[prost(bytes = "bytes", optional, tag = "17")]
    pub(super) data_set: Option<Bytes>,
    /// A [`Template`].
    #[prost(bytes = "bytes", optional, tag = "18")]
    pub(super) template: Option<Bytes>,
});

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Template {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) metrics: Vec<Bytes>,
    #[prost(bool, tag = "5")]
    pub(super) is_definition: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct DataSet {
    #[prost(string, repeated, tag = "2")]
    pub(super) columns: Vec<String>,
    #[prost(uint32, repeated, packed = "false", tag = "3")]
    pub(super) types: Vec<u32>,
    /// Each is a [`Row`].
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(super) rows: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Row {
    /// Each is a [`Cell`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) cells: Vec<Bytes>,
}

with_scalar!(Cell, "1" "2" "3" "4" "5" "6", {});

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PropertySet {
    #[prost(string, repeated, tag = "1")]
    pub(super) keys: Vec<String>,
    /// Each is a [`Property`].
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) values: Vec<Bytes>,
}

with_scalar!(Property, "3" "4" "5" "6" "7" "8", {
    #[prost(uint32, tag = "1")]
    pub(super) datatype: u32,
    #[prost(bool, tag = "2")]
    pub(super) is_null: bool,
});

pub(super) fn decode<M: prost::Message + Default>(bytes: &Bytes) -> Result<M, crate::Error> {
    M::decode(bytes.clone()).map_err(crate::Error::malformed)
}
