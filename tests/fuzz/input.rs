//! Turns the fuzzer's bytes into values of any type that implements `Deserialize`.
//!
//! Most bytes select a small number or a known name, so that values refer to things that exist. An
//! exhausted input yields zeros.

use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

const NAMES: [&str; 24] = [
    "t",
    "g",
    "u",
    "c",
    "",
    "*",
    "true",
    "false",
    "%RETRY%g",
    "%DLQ%g",
    "%RETRY%g+t",
    "TBW102",
    "SCHEDULE_TOPIC_XXXX",
    "rmq_sys_wheel_timer",
    "RMQ_SYS_TRANS_HALF_TOPIC",
    "TRANS_CHECK_MAX_TIME_TOPIC",
    "b",
    "SQL92",
    "a > 1 AND b IS NULL",
    "A || B",
    "127.0.0.1:1",
    "fileReservedTime",
    "messageDelayLevel",
    "+message.type=FIFO",
];
const EDGES: [i64; 12] = [
    -1,
    -2,
    1023,
    60_000,
    1 << 31,
    (1 << 31) - 1,
    -(1 << 31),
    1 << 53,
    -(1 << 53),
    i64::MAX,
    i64::MIN,
    crate::node::START_MS,
];

/// The unread part of an input.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()) % bound
    }

    pub fn bytes(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()).min(self.0.len());
        self.0.split_off(..length).unwrap_or_default()
    }

    pub fn number(&mut self) -> i64 {
        match self.byte() {
            small @ ..160 => i64::from(small % 8),
            160..192 => self.byte().into(),
            192..248 => EDGES[self.below(EDGES.len())],
            _ => i64::from_le_bytes([(); 8].map(|()| self.byte())),
        }
    }

    pub fn text(&mut self) -> String {
        match usize::from(self.byte()) {
            usual @ ..96 => NAMES[usual % 2].into(),
            known @ ..192 => NAMES[known % NAMES.len()].into(),
            192..232 => self.number().to_string(),
            232..240 => "x".repeat([127, 128, 255, 256, 40_000][self.below(5)]),
            _ => String::from_utf8_lossy(self.bytes()).into(),
        }
    }

    /// Returns a value, unless its type rejects the generated parts.
    pub fn value<T: DeserializeOwned>(&mut self) -> Option<T> {
        T::deserialize(self).ok()
    }
}

/// Defines methods of `Deserializer` from the call of the visitor.
macro_rules! methods {
    ($self:ident, $visitor:ident; $($($method:ident $(($($type:ty),*))?)|+ => $call:expr;)*) => {
        $($(fn $method<V: Visitor<'de>>($self, $($(_: $type,)*)? $visitor: V)
            -> Result<V::Value, Error> {
            $call
        })+)*
    };
}

type Name = &'static str;

impl<'de> Deserializer<'de> for &mut Input<'_> {
    type Error = Error;

    methods! {
        self, visitor;
        deserialize_bool => visitor.visit_bool(self.byte() % 2 == 1);
        deserialize_u8 | deserialize_i8 => visitor.visit_u8(self.byte());
        deserialize_u16 | deserialize_i16 => visitor.visit_u16(self.number() as u16);
        deserialize_u32 => visitor.visit_u32(self.number() as u32);
        deserialize_i32 => visitor.visit_i32(self.number() as i32);
        deserialize_u64 => visitor.visit_u64(self.number() as u64);
        deserialize_i64 | deserialize_f32 | deserialize_f64 => visitor.visit_i64(self.number());
        deserialize_str | deserialize_string | deserialize_char | deserialize_identifier
            | deserialize_any | deserialize_ignored_any => visitor.visit_string(self.text());
        deserialize_bytes | deserialize_byte_buf => visitor.visit_bytes(self.bytes());
        deserialize_unit | deserialize_unit_struct(Name) => visitor.visit_unit();
        deserialize_newtype_struct(Name) => visitor.visit_newtype_struct(self);
        deserialize_option =>
            if self.byte() % 2 == 1 { visitor.visit_some(self) } else { visitor.visit_none() };
        deserialize_seq => visitor.visit_seq(Items(self.below(5), self));
        deserialize_map => visitor.visit_map(Items(self.below(4), self));
        deserialize_tuple(usize) | deserialize_tuple_struct(Name, usize)
            | deserialize_struct(Name, &'static [Name]) =>
            visitor.visit_seq(Items(usize::MAX, self));
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: Name,
        variants: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // Released tags count from 0. The command of the test level has a tag outside that range.
        let released = variants.iter().filter(|name| **name != "PutLabeledTopic");
        visitor.visit_enum(Items(self.below(released.count()), self))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The number of remaining items of a collection, or the index of a variant.
struct Items<'a, 'b>(usize, &'a mut Input<'b>);

impl<'de> SeqAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(rest) = self.0.checked_sub(1) else {
            return Ok(None);
        };
        self.0 = rest;
        seed.deserialize(&mut *self.1).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.1)
    }
}

impl<'de> EnumAccess<'de> for Items<'_, '_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize((self.0 as u32).into_deserializer())?, self))
    }
}

impl<'de> VariantAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.1)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.1.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.1.deserialize_tuple(fields.len(), visitor)
    }
}
