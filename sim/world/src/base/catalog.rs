//! Enums with values that the command line lists and selects by name.

use std::fmt::Display;

/// Defines an enum with a list of its values. Each value has a name, and its doc comment as a
/// description.
macro_rules! catalog {
    (
        $(#[$attribute:meta])*
        pub enum $catalog:ident { $($(#[doc = $doc:literal])+ $value:ident = $name:literal,)+ }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub enum $catalog {
            $($(#[doc = $doc])+ $value,)+
        }

        impl $catalog {
            /// All values.
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$value),+];

            /// Returns the name that the command line uses.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$value => $name,)+
                }
            }

            /// Returns a description.
            pub fn about(self) -> &'static str {
                match self {
                    $(Self::$value => concat!($($doc),+).trim_ascii(),)+
                }
            }
        }

        impl std::fmt::Display for $catalog {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

pub(crate) use catalog;

/// The error returned when a string is not the name of a known profile.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown {0}")]
pub struct UnknownName(String);

/// Returns the value in `all` that is displayed as `text`. `what` describes the values in the error
/// message, for example "profile".
pub(crate) fn find<T: Copy + Display>(what: &str, text: &str, all: &[T]) -> Result<T, UnknownName> {
    all.iter().copied().find(|value| value.to_string() == text).ok_or_else(|| {
        let known = Vec::from_iter(all.iter().map(T::to_string)).join(", ");
        UnknownName(format!("{what} {text:?}, expected one of: {known}"))
    })
}
