//! The Rust types that pass between the host and an unwrapped core module, and their parts.
//!
//! Numbers, texts, lists, tuples, options and results are here. A type of `wit/job.wit` needs one line, with
//! [`record!`] or [`variant!`].

use wasmtime::Result;

use super::values::{AbiLayout, GuestValueReader, GuestValueWriter};

/// A value that the host can pass to a guest.
pub(crate) trait ToGuest: Sized {
    const LAYOUT: AbiLayout;

    fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>);

    /// Writes a list of such values. Bytes override it with one copy.
    fn write_list<'a>(list: &'a [Self], writer: &mut GuestValueWriter<'a>) {
        writer.write_list(list);
    }
}

/// A value that a guest can pass to the host.
pub(crate) trait FromGuest: ToGuest {
    fn read(reader: &mut GuestValueReader<'_>) -> Result<Self>;

    /// Reads a list of such values. Bytes override it with one copy.
    fn read_list(reader: &mut GuestValueReader<'_>) -> Result<Vec<Self>> {
        reader.read_list()
    }
}

/// Implements [`ToGuest`] and [`FromGuest`] for a record of `wit/job.wit`:
/// `record!(types::Retry { message, after_ms })`. A record that borrows gets only [`ToGuest`]. The
/// generated test compares the order of the fields with the WIT file.
macro_rules! record {
    ($module:ident::$name:ident { $($field:ident),+ }) => {
        $crate::attempt::direct::record!($module::$name<> { $($field),+ });

        impl $crate::attempt::direct::FromGuest for $module::$name {
            fn read(reader: &mut $crate::attempt::direct::GuestValueReader<'_>) -> wasmtime::Result<Self> {
                use $crate::attempt::direct::{FromGuest, ToGuest};
                reader.read_record(Self::LAYOUT, |reader| {
                    Ok(Self { $($field: FromGuest::read(reader)?),+ })
                })
            }
        }
    };
    ($module:ident::$name:ident<$($lifetime:lifetime)?> { $($field:ident),+ }) => {
        impl $crate::attempt::direct::ToGuest for $module::$name<$($lifetime)?> {
            const LAYOUT: $crate::attempt::direct::AbiLayout = {
                use $crate::attempt::direct::AbiLayout;
                AbiLayout::record(&[$(AbiLayout::of_field(|record: &Self| &record.$field)),+])
            };

            fn write<'a>(&'a self, writer: &mut $crate::attempt::direct::GuestValueWriter<'a>) {
                let Self { $($field),+ } = self;
                writer.write_record(Self::LAYOUT, |writer| { $($field.write(writer);)+ });
            }
        }

        $crate::attempt::direct::test_order!($name: $($field)+);
    };
}

/// Implements [`ToGuest`] and [`FromGuest`] for a variant or an enum of `wit/job.wit`:
/// `variant!(jobs::Due { In(ms), At(ms) })`. The generated test compares the order of the cases
/// with the WIT file.
macro_rules! variant {
    ($module:ident::$name:ident { $($case:ident $(($payload:ident))?),+ }) => {
        impl $crate::attempt::direct::ToGuest for $module::$name {
            const LAYOUT: $crate::attempt::direct::AbiLayout = {
                use $crate::attempt::direct::AbiLayout;
                AbiLayout::variant(&[$($(AbiLayout::of_payload(|$payload| Self::$case($payload)),)?)+])
            };

            fn write<'a>(&'a self, writer: &mut $crate::attempt::direct::GuestValueWriter<'a>) {
                #[repr(u8)]
                enum Case { $($case),+ }
                match self {
                    $(Self::$case $(($payload))? => {
                        writer.write_variant(Self::LAYOUT, Case::$case as u8, |_writer| {
                            $($payload.write(_writer);)?
                        });
                    })+
                }
            }
        }

        impl $crate::attempt::direct::FromGuest for $module::$name {
            fn read(reader: &mut $crate::attempt::direct::GuestValueReader<'_>) -> wasmtime::Result<Self> {
                let layout = <Self as $crate::attempt::direct::ToGuest>::LAYOUT;
                reader.read_variant(layout, &[$(|_reader| {
                    $(let $payload = $crate::attempt::direct::FromGuest::read(_reader)?;)?
                    Ok(Self::$case $(($payload))?)
                }),+])
            }
        }

        $crate::attempt::direct::test_order!($name: $($case)+);
    };
}

macro_rules! test_order {
    ($name:ident: $($part:ident)+) => {
        #[test]
        #[allow(non_snake_case, reason = "named like the type")]
        fn $name() {
            let parts = [$(stringify!($part)),+];
            $crate::attempt::direct::tests::assert_order(stringify!($name), &parts);
        }
    };
}

pub(crate) use {record, test_order, variant};

/// Each number with its conversions to and from 64 bits.
macro_rules! numbers {
    ($($number:ty: $to_bits:expr, $from_bits:expr;)+) => {$(
        impl ToGuest for $number {
            const LAYOUT: AbiLayout = AbiLayout::number(size_of::<Self>());

            fn write(&self, writer: &mut GuestValueWriter<'_>) {
                writer.write_number(size_of::<Self>(), $to_bits(*self));
            }
        }

        impl FromGuest for $number {
            fn read(reader: &mut GuestValueReader<'_>) -> Result<Self> {
                reader.read_number(size_of::<Self>()).map($from_bits)
            }
        }
    )+};
}

numbers! {
    bool: u64::from, |bits| bits as u32 != 0;
    u16: u64::from, |bits| bits as u16;
    u32: u64::from, |bits| bits as u32;
    u64: u64::from, u64::from;
    i64: i64::cast_unsigned, u64::cast_signed;
    f64: f64::to_bits, f64::from_bits;
}

impl ToGuest for u8 {
    const LAYOUT: AbiLayout = AbiLayout::number(1);

    fn write(&self, writer: &mut GuestValueWriter<'_>) {
        writer.write_number(1, (*self).into());
    }

    fn write_list<'a>(list: &'a [Self], writer: &mut GuestValueWriter<'a>) {
        writer.write_bytes(list);
    }
}

impl FromGuest for u8 {
    fn read(reader: &mut GuestValueReader<'_>) -> Result<Self> {
        reader.read_number(1).map(|bits| bits as u8)
    }

    fn read_list(reader: &mut GuestValueReader<'_>) -> Result<Vec<Self>> {
        reader.read_bytes()
    }
}

impl ToGuest for &str {
    const LAYOUT: AbiLayout = AbiLayout::LIST;

    fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>) {
        writer.write_bytes(self.as_bytes());
    }
}

impl ToGuest for String {
    const LAYOUT: AbiLayout = AbiLayout::LIST;

    fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>) {
        writer.write_bytes(self.as_bytes());
    }
}

impl FromGuest for String {
    fn read(reader: &mut GuestValueReader<'_>) -> Result<Self> {
        Self::from_utf8(reader.read_bytes()?).map_err(|error| error.utf8_error().into())
    }
}

impl<T: ToGuest> ToGuest for &[T] {
    const LAYOUT: AbiLayout = AbiLayout::LIST;

    fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>) {
        T::write_list(self, writer);
    }
}

impl<T: ToGuest> ToGuest for Vec<T> {
    const LAYOUT: AbiLayout = AbiLayout::LIST;

    fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>) {
        T::write_list(self, writer);
    }
}

impl<T: FromGuest> FromGuest for Vec<T> {
    fn read(reader: &mut GuestValueReader<'_>) -> Result<Self> {
        T::read_list(reader)
    }
}

impl<T: ToGuest> ToGuest for Option<T> {
    const LAYOUT: AbiLayout = AbiLayout::variant(&[T::LAYOUT]);

    fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>) {
        match self {
            None => writer.write_variant(Self::LAYOUT, 0, |_| {}),
            Some(value) => writer.write_variant(Self::LAYOUT, 1, |writer| value.write(writer)),
        }
    }
}

impl<T: FromGuest> FromGuest for Option<T> {
    fn read(reader: &mut GuestValueReader<'_>) -> Result<Self> {
        reader.read_variant(
            Self::LAYOUT,
            &[|_| Ok(None), |reader| T::read(reader).map(Some)],
        )
    }
}

impl<T: ToGuest, E: ToGuest> ToGuest for Result<T, E> {
    const LAYOUT: AbiLayout = AbiLayout::variant(&[T::LAYOUT, E::LAYOUT]);

    fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>) {
        match self {
            Ok(value) => writer.write_variant(Self::LAYOUT, 0, |writer| value.write(writer)),
            Err(error) => writer.write_variant(Self::LAYOUT, 1, |writer| error.write(writer)),
        }
    }
}

impl<T: FromGuest, E: FromGuest> FromGuest for Result<T, E> {
    fn read(reader: &mut GuestValueReader<'_>) -> Result<Self> {
        reader.read_variant(
            Self::LAYOUT,
            &[
                |reader| T::read(reader).map(Ok),
                |reader| E::read(reader).map(Err),
            ],
        )
    }
}

/// Tuples are also the arguments and the results of functions.
macro_rules! tuples {
    ($(($($index:tt $type:ident),*))+) => {$(
        impl<$($type: ToGuest),*> ToGuest for ($($type,)*) {
            const LAYOUT: AbiLayout = AbiLayout::record(&[$($type::LAYOUT),*]);

            fn write<'a>(&'a self, writer: &mut GuestValueWriter<'a>) {
                writer.write_record(Self::LAYOUT, |_writer| { $(self.$index.write(_writer);)* });
            }
        }

        impl<$($type: FromGuest),*> FromGuest for ($($type,)*) {
            fn read(reader: &mut GuestValueReader<'_>) -> Result<Self> {
                reader.read_record(Self::LAYOUT, |_reader| Ok(($($type::read(_reader)?,)*)))
            }
        }
    )+};
}

tuples! { () (0 A) (0 A, 1 B) (0 A, 1 B, 2 C) (0 A, 1 B, 2 C, 3 D) }
