//! Explicit tags for the enums that are stored or transmitted in bincode.

/// Implements `Serialize` and `Deserialize` for an enum from a table of tags.
///
/// A value is encoded as its tag, in place of bincode's variant number, and then its fields in the
/// order of the table. The order in the enum's declaration has no effect. A released row never
/// changes: a new field needs a new tag. Decoding fails for an unknown tag.
///
/// A row has the form `0 => Unit`, `1 => Tuple(first, second)` or `2 => Struct { name }`, and can
/// have a `cfg` attribute. The implementations do not support self-describing formats such as JSON.
/// `except A, B` after the table names variants that never leave the process.
#[macro_export]
macro_rules! tagged {
    ($name:ident $(<$param:ident>)? { $(
        $(#[$attribute:meta])*
        $tag:literal => $variant:ident $(($($item:ident),* $(,)?))? $({$($field:ident),* $(,)?})?
    ),* $(,)? } $(except $($local:ident),+)?) => {
        impl $(<$param: ::serde::Serialize>)? ::serde::Serialize for $name $(<$param>)? {
            fn serialize<S>(&self, to: S) -> ::std::result::Result<S::Ok, S::Error>
            where
                S: ::serde::Serializer,
            {
                match self {$(
                    $(#[$attribute])*
                    $name::$variant $(($($item),*))? $({$($field),*})? => {
                        let (name, variant) = (stringify!($name), stringify!($variant));
                        let fields = &($($($item,)*)? $($($field,)*)?);
                        to.serialize_newtype_variant(name, $tag, variant, fields)
                    }
                )* $($(
                    $name::$local { .. } => Err(<S::Error as ::serde::ser::Error>::custom(
                        concat!(stringify!($local), " has no encoding"),
                    )),
                )+)?}
            }
        }

        impl<'de $(, $param: ::serde::Deserialize<'de>)?> ::serde::Deserialize<'de>
            for $name $(<$param>)?
        {
            fn deserialize<D>(from: D) -> ::std::result::Result<Self, D::Error>
            where
                D: ::serde::Deserializer<'de>,
            {
                struct TagVisitor<T>(::std::marker::PhantomData<T>);

                impl<'de $(, $param: ::serde::Deserialize<'de>)?> ::serde::de::Visitor<'de>
                    for TagVisitor<$name $(<$param>)?>
                {
                    type Value = $name $(<$param>)?;

                    fn expecting(&self, out: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                        out.write_str(concat!("a tag of ", stringify!($name)))
                    }

                    #[deny(unreachable_patterns)]
                    fn visit_enum<A>(self, data: A) -> ::std::result::Result<Self::Value, A::Error>
                    where
                        A: ::serde::de::EnumAccess<'de>,
                    {
                        let (tag, fields) = data.variant::<u32>()?;
                        match tag {
                            $($(#[$attribute])* $tag => {
                                let ($($($item,)*)? $($($field,)*)?) =
                                    ::serde::de::VariantAccess::newtype_variant(fields)?;
                                Ok($name::$variant $(($($item),*))? $({$($field),*})?)
                            })*
                            _ => {
                                let tag = ::serde::de::Unexpected::Unsigned(tag.into());
                                Err(::serde::de::Error::invalid_value(tag, &self))
                            }
                        }
                    }
                }

                let variants = &[$(stringify!($variant)),*];
                let visitor = TagVisitor::<Self>(::std::marker::PhantomData);
                from.deserialize_enum(stringify!($name), variants, visitor)
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use bincode::Options;

    #[derive(Debug, PartialEq)]
    enum Sample {
        Unit,
        Tuple(u8, bool),
        Struct { first: u8, second: u8 },
    }

    tagged!(Sample { 7 => Unit, 0 => Tuple(number, flag), 3 => Struct { second, first } });

    #[test]
    fn the_table_decides_the_tags_and_the_order_of_fields() {
        let (options, first, second) = (bincode::DefaultOptions::new(), 1, 2);
        for (value, bytes) in [
            (Sample::Unit, vec![7]),
            (Sample::Tuple(9, true), vec![0, 9, 1]),
            (Sample::Struct { first, second }, vec![3, 2, 1]),
        ] {
            assert_eq!(options.serialize(&value).unwrap(), bytes);
            assert_eq!(options.deserialize::<Sample>(&bytes).unwrap(), value);
        }
        assert!(options.deserialize::<Sample>(&[1]).is_err());
    }
}
