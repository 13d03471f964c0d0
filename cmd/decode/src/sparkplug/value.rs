//! The types of metrics, and their values as JSON.

use super::wire::{self, Cell, DataSet, Metric, Property, PropertySet, Row, Scalar};
use crate::Error;
use crate::json::Writer;
use bytes::Bytes;
use prost::Message;

/// What the number of a type means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// With its bits.
    Signed(u32),
    Unsigned(u32),
    Float,
    Double,
    Boolean,
    Text,
    Bytes,
    DataSet,
    /// Elements of the type with this number, packed into bytes.
    Array(u32),
    Other,
}

const INT_32: u32 = 3;
pub(super) const UINT_64: u32 = 8;
const FLOAT: u32 = 9;
const DOUBLE: u32 = 10;
pub(super) const BOOLEAN: u32 = 11;
const STRING: u32 = 12;
const DATE_TIME: u32 = 13;
const DATA_SET: u32 = 16;
pub(super) const TEMPLATE: u32 = 19;

/// The quality code of a value whose source is offline.
const STALE: u64 = 500;

/// Whether a value can be trusted (Sparkplug 3.0, "Quality Codes").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quality {
    Good,
    Stale,
    Bad,
}

impl Quality {
    fn of(code: Scalar<'_>) -> Self {
        match code {
            // Sparkplug has only 192. Gateways pass on the codes of OPC, where the following ones are good too.
            Scalar::Integer(192..=255) => Self::Good,
            Scalar::Integer(STALE) => Self::Stale,
            Scalar::Text(word) if word.eq_ignore_ascii_case(b"good") => Self::Good,
            _ => Self::Bad,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Good => "GOOD",
            Self::Stale => "STALE",
            Self::Bad => "BAD",
        }
    }
}

/// In the order of their numbers.
const TYPES: [(&str, Form); 35] = [
    ("Unknown", Form::Other),
    ("Int8", Form::Signed(8)),
    ("Int16", Form::Signed(16)),
    ("Int32", Form::Signed(32)),
    ("Int64", Form::Signed(64)),
    ("UInt8", Form::Unsigned(8)),
    ("UInt16", Form::Unsigned(16)),
    ("UInt32", Form::Unsigned(32)),
    ("UInt64", Form::Unsigned(64)),
    ("Float", Form::Float),
    ("Double", Form::Double),
    ("Boolean", Form::Boolean),
    ("String", Form::Text),
    ("DateTime", Form::Signed(64)),
    ("Text", Form::Text),
    ("UUID", Form::Text),
    ("DataSet", Form::DataSet),
    ("Bytes", Form::Bytes),
    ("File", Form::Bytes),
    ("Template", Form::Other),
    ("PropertySet", Form::Other),
    ("PropertySetList", Form::Other),
    ("Int8Array", Form::Array(1)),
    ("Int16Array", Form::Array(2)),
    ("Int32Array", Form::Array(3)),
    ("Int64Array", Form::Array(4)),
    ("UInt8Array", Form::Array(5)),
    ("UInt16Array", Form::Array(6)),
    ("UInt32Array", Form::Array(7)),
    ("UInt64Array", Form::Array(8)),
    ("FloatArray", Form::Array(FLOAT)),
    ("DoubleArray", Form::Array(DOUBLE)),
    ("BooleanArray", Form::Array(BOOLEAN)),
    ("StringArray", Form::Array(STRING)),
    ("DateTimeArray", Form::Array(DATE_TIME)),
];

/// The properties of a metric with the quality `STALE`.
pub(super) fn stale_properties() -> Bytes {
    let code = Property { datatype: INT_32, int: Some(STALE), ..Property::default() };
    PropertySet { keys: vec!["Quality".to_owned()], values: vec![code.encode_to_vec().into()] }.encode_to_vec().into()
}

fn describe(datatype: u32) -> (&'static str, Form) {
    TYPES.get(datatype as usize).copied().unwrap_or(TYPES[0])
}

fn unfit(datatype: u32) -> Error {
    Error::malformed(format!("its value does not fit its type {}", describe(datatype).0))
}

/// A negative number travels unsigned, with the bits of its type, or with 32 or 64.
fn signed(raw: u64, bits: u32) -> Option<i64> {
    let value = (raw << (64 - bits)).cast_signed() >> (64 - bits);
    [bits, 32, 64]
        .into_iter()
        .any(|sent| sent >= bits && value.cast_unsigned() << (64 - sent) >> (64 - sent) == raw)
        .then_some(value)
}

fn write_scalar(datatype: u32, scalar: Scalar<'_>, out: &mut Writer) -> Result<(), Error> {
    match (describe(datatype).1, scalar) {
        (Form::Signed(bits), Scalar::Integer(raw)) => out.value(signed(raw, bits).ok_or_else(|| unfit(datatype))?),
        // Languages without unsigned numbers send the upper half as negative ones.
        (Form::Unsigned(bits), Scalar::Integer(raw)) if signed(raw, bits).is_some() => {
            out.value(raw << (64 - bits) >> (64 - bits));
        }
        (Form::Float | Form::Double, Scalar::Float(number)) => out.float(number),
        (Form::Float | Form::Double, Scalar::Double(number)) => out.double(number),
        (Form::Boolean, Scalar::Boolean(truth)) => out.value(truth),
        // A PLC sends the whole buffer of a string, which is filled up with NUL.
        (Form::Text, Scalar::Text(bytes)) => {
            out.value(str::from_utf8(bytes).map_err(|_| unfit(datatype))?.trim_end_matches('\0'));
        }
        _ => return Err(unfit(datatype)),
    }
    Ok(())
}

/// The elements of an array. Numbers are little-endian.
fn unpack(element: u32, bytes: &[u8]) -> Option<Box<dyn Iterator<Item = Scalar<'_>> + '_>> {
    let numbers = |bits: u32| {
        let number = |chunk: &[u8]| chunk.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let chunks = bytes.chunks_exact(bits as usize / 8);
        chunks.remainder().is_empty().then(|| chunks.map(number))
    };
    Some(match describe(element).1 {
        Form::Signed(bits) | Form::Unsigned(bits) => Box::new(numbers(bits)?.map(Scalar::Integer)),
        Form::Float => Box::new(numbers(32)?.map(|bits| Scalar::Float(f32::from_bits(bits as u32)))),
        Form::Double => Box::new(numbers(64)?.map(|bits| Scalar::Double(f64::from_bits(bits)))),
        Form::Boolean => {
            let (count, bits) = bytes.split_first_chunk()?;
            let count = Some(u32::from_le_bytes(*count) as usize).filter(|count| count.div_ceil(8) <= bits.len())?;
            Box::new((0..count).map(|at| Scalar::Boolean(bits[at / 8] << (at % 8) >= 0x80)))
        }
        // Each text ends with a NUL.
        _ => Box::new(
            bytes.split_inclusive(|byte| *byte == 0).map(|it| Scalar::Text(it.strip_suffix(&[0]).unwrap_or(it))),
        ),
    })
}

/// An object for each row.
fn write_data_set(bytes: &Bytes, out: &mut Writer) -> Result<(), Error> {
    let DataSet { columns, types, rows } = wire::decode(bytes)?;
    if std::collections::BTreeSet::from_iter(&columns).len() < columns.len() {
        return Err(Error::malformed("two of its columns have the same name"));
    }
    out.raw("[");
    for row in &rows {
        let Row { cells } = wire::decode(row)?;
        if [cells.len(), types.len()] != [columns.len(); 2] {
            return Err(unfit(DATA_SET));
        }
        out.element();
        out.raw("{");
        for ((column, datatype), cell) in columns.iter().zip(&types).zip(&cells) {
            out.key(column);
            match wire::decode::<Cell>(cell)?.scalar() {
                Some(scalar) => write_scalar(*datatype, scalar, out)?,
                None => out.raw("null"),
            }
        }
        out.raw("}");
        out.check_size()?;
    }
    out.raw("]");
    Ok(())
}

/// Nested sets are left out, and so is an integer whose sign is unknown.
pub(super) fn write_properties(bytes: &Bytes, out: &mut Writer) -> Result<(), Error> {
    let PropertySet { keys, values } = wire::decode(bytes)?;
    out.raw("{");
    for (key, value) in keys.iter().zip(&values) {
        let property: Property = wire::decode(value)?;
        if let Some((scalar, datatype)) = property.scalar().filter(|_| !property.is_null).zip(property.known_type()) {
            out.key(key);
            write_scalar(datatype, scalar, out).map_err(|error| Error::malformed(format!("{key}: {error}")))?;
        }
    }
    out.raw("}");
    Ok(())
}

impl Scalar<'_> {
    /// The type that the value shows. An integer does not show whether it has a sign.
    const fn shown_type(self) -> Option<u32> {
        match self {
            Self::Float(_) => Some(FLOAT),
            Self::Double(_) => Some(DOUBLE),
            Self::Boolean(_) => Some(BOOLEAN),
            Self::Text(_) => Some(STRING),
            Self::Integer(_) => None,
        }
    }
}

impl Property {
    /// Only a birth must name the type [tck-id-payloads-metric-propertyvalue-type-req].
    fn known_type(&self) -> Option<u32> {
        let sign_bit = if self.int.is_some() { 1 << 31 } else { 1 << 63 };
        match self.scalar()? {
            _ if self.datatype != 0 => Some(self.datatype),
            Scalar::Integer(raw) if raw < sign_bit => Some(UINT_64),
            scalar => scalar.shown_type(),
        }
    }
}

impl Metric {
    /// Its type, or the one that its value shows.
    pub(super) fn known_type(&self) -> Option<u32> {
        let shown = || self.scalar().and_then(Scalar::shown_type).or(self.data_set.as_ref().map(|_| DATA_SET));
        if self.datatype == 0 { shown() } else { Some(self.datatype) }
    }

    /// A metric without the property `Quality` is good.
    fn quality(&self) -> Result<Quality, Error> {
        let PropertySet { keys, values } = self.properties.as_ref().map(wire::decode).transpose()?.unwrap_or_default();
        let found = keys.iter().zip(&values).find(|(key, _)| key.eq_ignore_ascii_case("quality"));
        let property: Option<Property> = found.map(|(_, value)| wire::decode(value)).transpose()?;
        Ok(property.as_ref().filter(|it| !it.is_null).and_then(Property::scalar).map_or(Quality::Good, Quality::of))
    }

    pub(super) fn is_good(&self) -> bool {
        self.quality() == Ok(Quality::Good)
    }

    /// Writes the members `type`, `value`, `number` and `quality`. A value that is not good is in `untrusted_value`
    /// instead, so that it misleads nobody who does not look at the quality.
    pub(super) fn write_value(&self, datatype: u32, out: &mut Writer) -> Result<(), Error> {
        let ((name, form), quality) = (describe(datatype), self.quality()?);
        out.member("type", name);
        if quality == Quality::Good {
            out.key("value");
        } else {
            out.member("value", ());
            out.key("untrusted_value");
        }
        let (start, scalar) = (out.len(), self.scalar().filter(|_| !self.is_null));
        match (form, scalar, &self.bytes, &self.data_set) {
            (_, Some(scalar), ..) => write_scalar(datatype, scalar, out)?,
            (_, _, bytes, set) if self.is_null || bytes.is_none() && set.is_none() => out.raw("null"),
            (Form::Bytes, _, Some(bytes), _) => out.bytes(bytes),
            (Form::DataSet, _, _, Some(set)) => write_data_set(set, out)?,
            (Form::Array(element), _, Some(bytes), _) => {
                out.raw("[");
                for scalar in unpack(element, bytes).ok_or_else(|| unfit(datatype))? {
                    out.element();
                    write_scalar(element, scalar, out).and_then(|()| out.check_size())?;
                }
                out.raw("]");
            }
            _ => return Err(unfit(datatype)),
        }
        let end = out.len();
        out.key("number");
        match scalar.filter(|_| quality == Quality::Good) {
            Some(Scalar::Boolean(truth)) => out.value(u8::from(truth)),
            Some(Scalar::Text(_)) | None => out.raw("null"),
            Some(_) => out.repeat(start, end),
        }
        out.member("quality", quality.name());
        Ok(())
    }
}
