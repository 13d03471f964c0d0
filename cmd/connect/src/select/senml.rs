//! SenML (RFC 8428). A base field applies to all later records of a pack, so records must be resolved.

use crate::Decoded;
use crate::json::{Document, Json};
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;

/// A smaller time counts from now (section 4.5.3).
const ABSOLUTE_NANOS_MIN: i128 = 1_000_000_000 << 28;

const BASE_FIELDS: [&str; 6] = ["bn", "bt", "bu", "bv", "bs", "bver"];
const VALUE_FIELDS: [&str; 5] = ["v", "vs", "vb", "vd", "s"];

type Bases<'a> = BTreeMap<&'a str, Json<'a>>;
type Fields<'a> = BTreeMap<&'a str, Box<RawValue>>;

/// The pack with a full name, time, unit and value in each record (section 4.6). A bad record becomes a text with
/// its problem.
pub(crate) fn resolve(message: &Decoded<'_>) -> Result<Document, String> {
    let (pack, received_at_us) = (message.json()?, message.whole().received_at_us);
    super::check_array(message, "the payload", pack)?;
    let (mut bases, mut records) = (Bases::new(), Vec::new());
    for (index, record) in pack.members().enumerate() {
        let is_base = |field: &Json<'_>| BASE_FIELDS.contains(&field.key());
        for base in record.members().filter(is_base) {
            message.check_repeated(base.raw().len(), pack.members().len())?;
            bases.insert(base.key(), base);
        }
        if !record.is_object() || !record.members().all(|field| is_base(&field)) {
            let resolved = match fields(record, &bases, i128::from(received_at_us) * 1_000) {
                Ok(fields) => to_raw_value(&fields),
                Err(problem) => to_raw_value(&format!("SenML record {index}: {problem}")),
            };
            records.push(resolved.expect("the keys are text"));
        }
    }
    Document::parse(&serde_json::to_vec(&records).expect("they are JSON"))
}

fn fields<'a>(record: Json<'a>, bases: &Bases<'a>, now_ns: i128) -> Result<Fields<'a>, String> {
    let (base, own) = (|key| bases.get(key).copied(), |key| record.member(key));
    if VALUE_FIELDS.iter().all(|key| own(key).is_none()) {
        return Err(format!("it has none of the fields {}", VALUE_FIELDS.join(", ")));
    }
    let mut fields = Fields::new();
    for field in record.members().filter(|field| !BASE_FIELDS.contains(&field.key())) {
        let key = field.key();
        if key.ends_with('_') {
            return Err(format!("the field {key} changes its meaning in an unknown way"));
        }
        let json = field.checked().map_err(|problem| format!("{key}: {problem}"))?;
        fields.insert(key, RawValue::from_string(json.to_owned()).map_err(|error| error.to_string())?);
    }
    // A double could not tell times apart that differ by less than a quarter of a microsecond.
    let time = scaled(base("bt"), 9)? + scaled(own("t"), 9)?;
    fields.insert("t", unscaled(if time < ABSOLUTE_NANOS_MIN { now_ns + time } else { time }, 9));
    let mut set = |key, value: serde_json::Value| fields.insert(key, to_raw_value(&value).expect("it is JSON"));
    set("n", (text(base("bn"))? + &text(own("n"))?).into());
    if let unit @ Some(_) = own("u").or(base("bu")) {
        set("u", text(unit)?.into());
    }
    for (base_key, key) in [("bv", "v"), ("bs", "s")] {
        if base(base_key).and(own(key)).is_some() {
            fields.insert(key, sum(base(base_key), own(key))?);
        }
    }
    Ok(fields)
}

fn text(field: Option<Json<'_>>) -> Result<String, String> {
    let Some(field) = field else { return Ok(String::new()) };
    field.string()?.map(String::from).ok_or_else(|| format!("{} is not text", field.key()))
}

/// The number times ten to the power of `places`, without what is left after the point.
fn scaled(number: Option<Json<'_>>, places: i32) -> Result<i128, String> {
    let Some(field) = number else { return Ok(0) };
    let (mantissa, exponent) = field.raw().split_once(['e', 'E']).unwrap_or((field.raw(), "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.get(..24).unwrap_or(fraction);
    let exact = || {
        let digits: i128 = [whole, fraction].concat().parse().ok()?;
        let shift = i32::from(exponent.parse::<i16>().ok()?) + places - fraction.len() as i32;
        let factor = 10_i128.checked_pow(shift.unsigned_abs());
        let scaled =
            if shift < 0 { factor.map_or(0, |factor| digits / factor) } else { digits.checked_mul(factor?)? };
        (scaled.unsigned_abs() < 1 << 124).then_some(scaled)
    };
    exact().ok_or_else(|| format!("{} is not a number", field.key()))
}

fn unscaled(scaled: i128, places: u32) -> Box<RawValue> {
    let (sign, size, one) = (if scaled < 0 { "-" } else { "" }, scaled.abs(), 10_i128.pow(places));
    let fraction = format!("{:01$}", size % one, places as usize);
    let text = format!("{sign}{}.{:0<1}", size / one, fraction.trim_end_matches('0'));
    RawValue::from_string(text).expect("it is a number")
}

/// It is exact, unless a number is very large or very small.
fn sum(base: Option<Json<'_>>, own: Option<Json<'_>>) -> Result<Box<RawValue>, String> {
    let rough = base.into_iter().chain(own).try_fold(0.0, |sum, field| {
        let sum = field.raw().parse().ok().map(|number: f64| sum + number);
        sum.filter(|sum| sum.is_finite()).ok_or_else(|| format!("{} is not a number", field.key()))
    })?;
    let has_all_digits = |field: Option<Json<'_>>, scaled| {
        field.is_none_or(|field| field.raw().parse::<f64>() == unscaled(scaled, 18).get().parse())
    };
    Ok(match (scaled(base, 18), scaled(own, 18)) {
        (Ok(one), Ok(other)) if rough.abs() > 1e-3 || has_all_digits(base, one) && has_all_digits(own, other) => {
            unscaled(one + other, 18)
        }
        _ => to_raw_value(&rough).expect("it is finite"),
    })
}
