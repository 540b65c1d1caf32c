//! Enums whose variants have names that users read and write, such as `email` or `critical`.

/// Defines an enum with `ALL`, `as_str`, `Display`, `FromStr` and, for the feature `http`, serde's traits.
/// The literal after the name of the enum says in error messages what a value is.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident, $what:literal { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name { $($(#[$variant_doc])* $variant,)+ }

        impl $name {
            /// All variants, in their order.
            pub const ALL: [Self; [$($text),+].len()] = [$(Self::$variant),+];

            /// The name, as users write it.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl std::str::FromStr for $name {
            type Err = backends::Error;

            fn from_str(text: &str) -> backends::Result<Self> {
                let known = Self::ALL.into_iter().find(|known| backends::text::is_name(text, known.as_str()));
                known.ok_or_else(|| {
                    let all = Self::ALL.map(Self::as_str).join(", ");
                    let text = format!("{} is not a valid {}; the choices are {all}", service::quote(text), $what);
                    $crate::invalid("parse", text)
                })
            }
        }

        #[cfg(feature = "http")]
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(self.as_str())
            }
        }

        #[cfg(feature = "http")]
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = std::borrow::Cow::<'de, str>::deserialize(from)?;
                text.parse().map_err(|error| serde::de::Error::custom(crate::web::bare_message(&error)))
            }
        }
    };
}
pub(crate) use named;
