//! Conversions between the types of the engine and their mirrors on the wire.
//!
//! [`mirror!`] declares a mirror with both conversions. Fields and variants are matched by name, so the compiler notices
//! a change of the engine's type. The order and the types in the declaration are the format, and never change.

use kontiki_engine::base::{Incarnation, Index, Instant, MemberId, Term};
use kontiki_engine::raft::ReadContext;
use rkyv::option::ArchivedOption;
use rkyv::primitive::{ArchivedU32, ArchivedU64};
use rkyv::vec::ArchivedVec;

use super::WireError;

/// Value of the engine that is sent as an `M`.
pub(super) trait ToMirror<M> {
    fn to_mirror(&self) -> M;
}

/// Archived mirror that is received as a `T`.
pub(super) trait Decode<T> {
    fn decode(&self) -> Result<T, WireError>;
}

/// Declares the mirror of a struct or an enum, and implements [`ToMirror`] and [`Decode`] for it.
///
/// The field of a tuple variant needs a name: `Next(ordinal: u32)`.
macro_rules! mirror {
    (
        struct $name:ident for $of:ty {
            $($field:ident: $type:ty,)+
        }
    ) => {
        #[derive(rkyv::Archive, rkyv::Serialize)]
        pub(super) struct $name { $($field: $type),+ }

        impl ToMirror<$name> for $of {
            fn to_mirror(&self) -> $name {
                $name { $($field: self.$field.to_mirror()),+ }
            }
        }

        impl Decode<$of> for rkyv::Archived<$name> {
            fn decode(&self) -> Result<$of, WireError> {
                type Of = $of;
                Ok(Of { $($field: self.$field.decode()?),+ })
            }
        }
    };
    (
        enum $name:ident for $of:ty {
            $($variant:ident $(($inner:ident: $inner_type:ty))?),+
        }
    ) => {
        #[derive(rkyv::Archive, rkyv::Serialize)]
        pub(super) enum $name { $($variant $(($inner_type))?),+ }

        impl ToMirror<$name> for $of {
            fn to_mirror(&self) -> $name {
                match self {$(
                    Self::$variant $(($inner))? =>
                        $name::$variant $(($inner.to_mirror()))?,
                )+}
            }
        }

        impl Decode<$of> for rkyv::Archived<$name> {
            fn decode(&self) -> Result<$of, WireError> {
                type Of = $of;
                Ok(match self {$(
                    Self::$variant $(($inner))? =>
                        Of::$variant $(($inner.decode()?))?,
                )+})
            }
        }
    };
}
pub(super) use mirror;

/// Implements both conversions for a mirror that exists already:
/// `Value as Mirror, Archived: |value| sent, |archived| received;`.
macro_rules! plain {
    ($($of:ty as $mirror:ty, $archived_type:ty: |$value:ident| $sent:expr, |$archived:ident| $received:expr;)+) => {$(
        impl ToMirror<$mirror> for $of {
            fn to_mirror(&self) -> $mirror {
                let $value = self;
                $sent
            }
        }

        impl Decode<$of> for $archived_type {
            fn decode(&self) -> Result<$of, WireError> {
                let $archived = self;
                Ok($received)
            }
        }
    )+};
}
pub(super) use plain;

plain! {
    bool as bool, bool: |flag| *flag, |flag| *flag;
    u32 as u32, ArchivedU32: |number| *number, |number| number.to_native();
    u64 as u64, ArchivedU64: |number| *number, |number| number.to_native();
    MemberId as u64, ArchivedU64: |id| id.0, |id| MemberId(id.to_native());
    Term as u64, ArchivedU64: |term| term.0, |term| Term(term.to_native());
    Index as u64, ArchivedU64: |index| index.0, |index| Index(index.to_native());
    Instant as u64, ArchivedU64: |time| time.0, |nanos| Instant(nanos.to_native());
    Incarnation as [u8; 16], [u8; 16]: |id| id.0.to_le_bytes(), |bytes| Incarnation(u128::from_le_bytes(*bytes));
    ReadContext as [u8; 16], [u8; 16]: |id| id.0.to_le_bytes(), |bytes| ReadContext(u128::from_le_bytes(*bytes));
    String as Vec<u8>, ArchivedVec<u8>: |text| text.clone().into_bytes(), |bytes| text(bytes)?.to_owned();
}

impl<T: ToMirror<M>, M> ToMirror<Vec<M>> for [T] {
    fn to_mirror(&self) -> Vec<M> {
        self.iter().map(T::to_mirror).collect()
    }
}

impl<A: Decode<T>, T> Decode<Vec<T>> for ArchivedVec<A> {
    fn decode(&self) -> Result<Vec<T>, WireError> {
        self.iter().map(A::decode).collect()
    }
}

impl<T: ToMirror<M>, M> ToMirror<Option<M>> for Option<T> {
    fn to_mirror(&self) -> Option<M> {
        self.as_ref().map(T::to_mirror)
    }
}

impl<A: Decode<T>, T> Decode<Option<T>> for ArchivedOption<A> {
    fn decode(&self) -> Result<Option<T>, WireError> {
        self.as_ref().map(A::decode).transpose()
    }
}

pub(super) fn text(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Text)
}
