//! Structure-preserving mutations of protobuf messages, in any field and at any depth.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

use super::input::Input;

/// A field in its wire format.
#[derive(Clone, Debug)]
enum Value {
    Number(u64),
    /// A fixed-size field of 64 bits.
    Long([u8; 8]),
    /// A fixed-size field of 32 bits.
    Short([u8; 4]),
    Bytes(Vec<u8>),
}

/// Returns `proto` with one field changed, added, removed or repeated. `near` has numbers that are
/// meaningful to the decoder.
pub(super) fn mutated(proto: &[u8], near: &[u64], input: &mut Input) -> Vec<u8> {
    deeper(proto, near, input, 0)
}

/// Mutates a protobuf message that is nested `depth` levels deep. Bytes that are no protobuf
/// message are scrambled.
fn deeper(proto: &[u8], near: &[u64], input: &mut Input, depth: usize) -> Vec<u8> {
    if depth >= DEPTH_MAX {
        return scrambled(proto, input);
    }
    let Some(mut fields) = fields(proto) else {
        return scrambled(proto, input);
    };
    // The low three bits select the mutation, and the others the field: remove it, repeat it, set
    // any tag to a number, or change its value.
    let choice = input.byte();
    let at = usize::from(choice >> 3) % fields.len().max(1);
    match choice % 8 {
        0 if !fields.is_empty() => drop(fields.remove(at)),
        1 if !fields.is_empty() => fields.push(fields[at].clone()),
        2 | 3 => {
            let (tag, number) = (1 + u32::from(choice >> 3) % TAGS, input.number(near));
            match fields.iter_mut().find(|field| field.0 == tag) {
                Some(field) => field.1 = Value::Number(number),
                None => fields.push((tag, Value::Number(number))),
            }
        }
        _ => match fields.get_mut(at).map(|field| &mut field.1) {
            Some(Value::Number(it)) => *it = input.number(&[&[*it], near].concat()),
            Some(Value::Long(it)) => *it = input.number(near).to_le_bytes(),
            Some(Value::Short(it)) => it[input.below(4)] ^= input.byte(),
            Some(Value::Bytes(it)) => *it = inside(it, near, input, depth),
            None => return scrambled(proto, input),
        },
    }
    encoded(&fields)
}

/// Mutates bytes as a protobuf message, as length-prefixed items, or as raw data.
fn inside(bytes: &[u8], near: &[u64], input: &mut Input, depth: usize) -> Vec<u8> {
    match input.below(3) {
        0 => deeper(bytes, near, input, depth + 1),
        1 => match delimited(bytes) {
            Some(mut protos) if !protos.is_empty() => {
                let at = input.below(protos.len());
                match input.below(5) {
                    0 => drop(protos.remove(at)),
                    1 => protos.push(protos[at].clone()),
                    2 => protos.reverse(),
                    _ => protos[at] = deeper(&protos[at], near, input, depth + 1),
                }
                let mut out = Vec::new();
                for proto in &protos {
                    encode_varint(proto.len() as u64, &mut out);
                    out.extend_from_slice(proto);
                }
                out
            }
            _ => scrambled(bytes, input),
        },
        _ => scrambled(bytes, input),
    }
}

/// Mutates raw bytes: truncates them, inserts or appends some, or overwrites one.
fn scrambled(bytes: &[u8], input: &mut Input) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let at = usize::from(input.short()) % (bytes.len() + 1);
    match input.below(4) {
        0 => bytes.truncate(at),
        1 => bytes.insert(at, input.byte()),
        2 => bytes.extend_from_slice(&input.bytes(40)),
        _ => bytes.iter_mut().skip(at).take(1).for_each(|it| *it = input.byte()),
    }
    bytes
}

/// Splits a protobuf message into its tags and values. Returns `None` if it is not valid protobuf.
fn fields(mut proto: &[u8]) -> Option<Vec<(u32, Value)>> {
    let mut fields = Vec::new();
    while !proto.is_empty() {
        let (tag, wire) = decode_key(&mut proto).ok()?;
        let value = match wire {
            WireType::Varint => Value::Number(decode_varint(&mut proto).ok()?),
            WireType::SixtyFourBit => Value::Long(first(&mut proto)?),
            WireType::ThirtyTwoBit => Value::Short(first(&mut proto)?),
            WireType::LengthDelimited => Value::Bytes(split_item(&mut proto)?),
            _ => return None,
        };
        fields.push((tag, value));
    }
    Some(fields)
}

fn encoded(fields: &[(u32, Value)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (tag, value) in fields {
        match value {
            Value::Number(value) => {
                encode_key(*tag, WireType::Varint, &mut out);
                encode_varint(*value, &mut out);
            }
            Value::Long(value) => {
                encode_key(*tag, WireType::SixtyFourBit, &mut out);
                out.extend_from_slice(value);
            }
            Value::Short(value) => {
                encode_key(*tag, WireType::ThirtyTwoBit, &mut out);
                out.extend_from_slice(value);
            }
            Value::Bytes(value) => {
                encode_key(*tag, WireType::LengthDelimited, &mut out);
                encode_varint(value.len() as u64, &mut out);
                out.extend_from_slice(value);
            }
        }
    }
    out
}

/// Splits bytes into length-prefixed items.
fn delimited(mut bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut protos = Vec::new();
    while !bytes.is_empty() {
        protos.push(split_item(&mut bytes)?);
    }
    Some(protos)
}

/// Removes and returns the first `N` bytes.
fn first<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// Removes and returns the first length-prefixed item.
fn split_item(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
    let (proto, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(proto.to_vec())
}

/// The deepest nesting at which bytes are still treated as a protobuf message.
const DEPTH_MAX: usize = 4;
/// The highest field number that a mutation adds to a protobuf message.
const TAGS: u32 = 14;
