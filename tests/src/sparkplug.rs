//! Messages of Sparkplug B, encoded without the code that decodes them.

const INT_16: u64 = 2;
const TIME_MS: u64 = 1_772_366_400_123;

/// A topic and a payload.
pub type Message = (String, Vec<u8>);

fn varint(number: u64) -> Vec<u8> {
    if number < 0x80 { vec![number as u8] } else { [vec![number as u8 | 0x80], varint(number >> 7)].concat() }
}

fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

fn bytes(field: u64, value: &[u8]) -> Vec<u8> {
    [&varint(field << 3 | 2), &varint(value.len() as u64), value].concat()
}

/// An edge node whose metrics have the type Int16. The alias of a metric is its place in the birth.
#[derive(Debug)]
pub struct Edge {
    /// Its level in topics.
    pub name: String,
    seq: u8,
}

impl Edge {
    /// It is in the group `hall`.
    pub fn new(name: impl ToString) -> Self {
        Self { name: name.to_string(), seq: 0 }
    }

    fn message(&mut self, kind: &str, metrics: impl Iterator<Item = Vec<u8>>) -> Message {
        let metrics = metrics.flat_map(|metric| bytes(2, &metric)).collect();
        let payload = [number(1, TIME_MS), metrics, number(3, self.seq.into())].concat();
        self.seq = self.seq.wrapping_add(1);
        (format!("spBv1.0/hall/{kind}/{}", self.name), payload)
    }

    /// An NBIRTH in which all values are 0.
    pub fn birth(&mut self, names: &[impl AsRef<str>]) -> Message {
        self.seq = 0;
        let metric = |(alias, name): (u64, &str)| {
            [bytes(1, name.as_bytes()), number(2, alias), number(4, INT_16), number(10, 0)].concat()
        };
        self.message("NBIRTH", (0..).zip(names.iter().map(AsRef::as_ref)).map(metric))
    }

    /// An NDATA with these aliases and values, and without names and types.
    pub fn data(&mut self, values: &[(u64, i16)]) -> Message {
        let metric =
            |&(alias, value): &(u64, i16)| [number(2, alias), number(10, value.cast_unsigned().into())].concat();
        self.message("NDATA", values.iter().map(metric))
    }
}
