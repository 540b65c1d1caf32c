//! A macro for enums that are the values of flags.

/// Displays the values of a [`clap::ValueEnum`] as they are written in a flag.
#[macro_export]
macro_rules! shown_as_flags {
    ($($type:ty),+) => {$(
        impl ::std::fmt::Display for $type {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                let value = ::clap::ValueEnum::to_possible_value(self);
                f.write_str(value.as_ref().map_or("", |value| value.get_name()))
            }
        }
    )+};
}
