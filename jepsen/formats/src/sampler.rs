//! Generates sample values of any type, by answering the questions of its `Deserialize`
//! implementation.
//!
//! A *plan* lists the variant to choose at each enum, in the order in which the enums are met.
//! Beyond its end, the first variant is chosen. The first meeting with an enum adds a plan for each
//! of its other variants, so the plans reach every variant at any depth.
//!
//! Each plan gives a full sample, in which every option and collection has one value. It also gives
//! a sparse one, in which everything after the plan's last choice is empty, zero or false.
//!
//! Types that check their text or bytes get them from `examples.txt`. Flattened fields and untagged
//! enums are not supported, because they do not say what they expect.

use crate::Sample;
use percent_encoding::percent_decode_str;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::marker::PhantomData;

/// The maximum nesting of values. Only an enum whose first variant contains the enum reaches it.
const DEPTH_MAX: usize = 64;

/// The name of a type that has hundreds of samples of its own. They are not repeated for the
/// messages that carry it.
const SAMPLED_ALONE: &str = "Proposal";

/// The default for byte strings: the set {1} in Roaring's format, which many such fields hold.
const BYTES: &[u8] = &[0x3a, 0x30, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 16, 0, 0, 0, 1, 0];

/// Returns samples of `T` that cover all of its fields and variants, encoded with `encode`.
///
/// Fails if a type rejects the value that it is given.
pub(crate) fn samples<T: DeserializeOwned>(
    encode: fn(&T) -> Vec<u8>,
) -> Result<Vec<Sample>, String> {
    let mut sampler = Sampler { examples: read_examples(), ..Sampler::default() };
    sampler.waiting.push_back((short_name(type_name::<T>()).into(), Vec::new()));

    let mut samples = Vec::new();
    while let Some((label, plan)) = sampler.waiting.pop_front() {
        sampler.plan = plan;
        for is_sparse in [false, true] {
            sampler.is_sparse = is_sparse;
            sampler.choices.clear();
            sampler.path.clear();

            match sampler.generate(PhantomData::<T>) {
                Ok(value) => samples.push(Sample { label: label.clone(), bytes: encode(&value) }),
                // Some lists must not be empty.
                Err(_) if is_sparse => {}
                Err(error) => {
                    let path: Vec<_> = sampler.path.iter().copied().map(short_name).collect();
                    return Err(format!(
                        "cannot generate {}: {error}; add it to jepsen/formats/examples.txt",
                        path.join(" > ")
                    ));
                }
            }
        }
    }
    Ok(samples)
}

/// Reads the text or bytes for each type that checks them, by the type's name.
fn read_examples() -> BTreeMap<String, Vec<u8>> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/examples.txt");
    let text = std::fs::read_to_string(path).expect("the file of examples");
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(' '))
        .map(|(name, value)| (name.into(), percent_decode_str(value.trim()).collect()))
        .collect()
}

/// Returns the last name in a type, such as `JobId` for `Option<Box<id::JobId>>`.
fn short_name(type_name: &str) -> &str {
    let mut words = type_name.rsplit(|c: char| !c.is_alphanumeric() && c != '_');
    words.find(|word| !word.is_empty()).unwrap_or(type_name)
}

/// A deserializer that invents its input.
#[derive(Default)]
struct Sampler {
    examples: BTreeMap<String, Vec<u8>>,
    /// The plans that are still to be followed, each with the label of its samples.
    waiting: VecDeque<(String, Vec<usize>)>,
    /// The enums whose variants have plans.
    planned_enums: BTreeSet<&'static str>,
    /// The plan of the current sample.
    plan: Vec<usize>,
    /// Whether the current sample is the sparse one of its plan.
    is_sparse: bool,
    /// The variants that have been chosen for the current sample.
    choices: Vec<usize>,
    /// The types of the values that are being generated, the outermost first.
    path: Vec<&'static str>,
}

impl Sampler {
    /// Generates one value. After a failure, `path` leads to the type that has failed.
    fn generate<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        if self.path.len() == DEPTH_MAX {
            return Err(Error::custom("the type contains itself without end"));
        }
        self.path.push(type_name::<S::Value>());
        let value = seed.deserialize(&mut *self)?;
        self.path.pop();
        Ok(value)
    }

    /// Returns whether the current value gets content. It gets none in the sparse part of a sample,
    /// or inside a value of its own type.
    fn is_filled(&self) -> bool {
        let is_recursive = self.path.split_last().is_some_and(|(own, outer)| outer.contains(own));
        let is_sparse = self.is_sparse && self.choices.len() >= self.plan.len();
        !is_recursive && !is_sparse
    }

    /// Returns the example for the current type, if there is one.
    fn example(&self) -> Option<Vec<u8>> {
        self.examples.get(short_name(self.path.last()?)).cloned()
    }

    /// Returns the bytes for the current value, which is read as the type `buffer`.
    fn bytes(&self, buffer: &str) -> Vec<u8> {
        // The name of a `ByteArray<N>` ends with its length. As a number, its value is small enough
        // to be a jid.
        let array = |len: usize| (1..=len).map(|position| u8::from(position == len)).collect();
        self.example()
            .or_else(|| short_name(buffer).parse().ok().map(array))
            .unwrap_or_else(|| BYTES.to_vec())
    }

    /// Chooses one of the `variants` of the enum `name`, whose full type is `type_name`.
    fn choose(
        &mut self,
        type_name: &'static str,
        name: &str,
        variants: &[&'static str],
    ) -> Result<&'static str, Error> {
        let is_carried = self.path.iter().skip(1).any(|outer| short_name(outer) == SAMPLED_ALONE);
        if !self.is_sparse && !is_carried && self.planned_enums.insert(type_name) {
            for (index, variant) in variants.iter().enumerate().skip(1) {
                let plan = [self.choices.as_slice(), &[index]].concat();
                self.waiting.push_back((format!("{name}::{variant}"), plan));
            }
        }

        let index = self.plan.get(self.choices.len()).copied().unwrap_or(0);
        self.choices.push(index);
        variants.get(index).copied().ok_or_else(|| Error::custom("the enum has no variants"))
    }

    /// Returns the items of a collection, which has one item if it is filled.
    fn collection(&mut self) -> Items<'_> {
        Items { remaining: self.is_filled().into(), sampler: self }
    }
}

/// Defines the methods that give a visitor a constant, or in a sparse sample the type's default.
macro_rules! constants {
    ($($method:ident => $visit:ident($value:expr),)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(if self.is_filled() { $value } else { Default::default() })
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    // No integer fits into the next smaller type, so that narrowing a field is noticed.
    constants! {
        deserialize_bool => visit_bool(true),
        deserialize_u8 => visit_u8(7),
        deserialize_u16 => visit_u16(300),
        deserialize_u32 => visit_u32(70_000),
        deserialize_u64 => visit_u64(5_000_000_000),
        deserialize_u128 => visit_u128(1 << 64),
        deserialize_i8 => visit_i8(-7),
        deserialize_i16 => visit_i16(-300),
        deserialize_i32 => visit_i32(-70_000),
        deserialize_i64 => visit_i64(-5_000_000_000),
        deserialize_f32 => visit_f32(0.5),
        deserialize_f64 => visit_f64(0.1),
        deserialize_char => visit_char('c'),
    }

    serde::forward_to_deserialize_any! { str string identifier ignored_any }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let text = self.example().unwrap_or_else(|| b"text".to_vec());
        visitor.visit_str(&String::from_utf8_lossy(&text))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(&self.bytes(type_name::<V::Value>()))
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_filled() { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.collection())
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.collection())
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { sampler: self, remaining: len })
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let name = self.choose(type_name::<V::Value>(), name, variants)?;
        visitor.visit_enum(Variant { sampler: self, name })
    }
}

/// The items of a collection, or the fields of a struct or tuple.
struct Items<'a> {
    sampler: &'a mut Sampler,
    remaining: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        self.sampler.generate(seed).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.sampler.generate(seed)
    }
}

/// The chosen variant of an enum.
struct Variant<'a> {
    sampler: &'a mut Sampler,
    name: &'static str,
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.sampler.generate(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.sampler.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.sampler.deserialize_tuple(fields.len(), visitor)
    }
}
