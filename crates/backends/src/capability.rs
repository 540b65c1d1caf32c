//! A macro that declares a struct to describe what a backend supports.

/// Declares a struct that describes what a backend supports, with a `const` constructor and a builder method
/// for each property.
///
/// Properties without a default become arguments of `new`. The builder method for a `bool` sets it to `true`,
/// the method for an `Option` takes the inner value, and any other method takes the value. The struct is
/// `#[non_exhaustive]`, so you can add properties later.
///
/// ```
/// backends::capability! {
///     /// Properties that differ between backends.
///     pub struct Capability {
///         /// The name of the backend.
///         pub backend: &'static str,
///         /// Records survive a restart.
///         pub durable: bool = false,
///         /// The maximum number of keys; `None` if it is limited only by memory.
///         pub max_keys: Option<usize> = None,
///     }
/// }
///
/// const DISK: Capability = Capability::new("disk").durable().max_keys(1_000);
/// assert!(DISK.durable && DISK.max_keys == Some(1_000));
/// ```
#[macro_export]
macro_rules! capability {
    ($(#[$attr:meta])* pub struct $name:ident { $($properties:tt)* }) => {
        $crate::capability! { @next [$(#[$attr])*] $name [] [] [] [] $($properties)* }
    };
    // The rules that begin with `@next` are internal. Each takes one property from `$remaining`, extends the
    // four lists in brackets, and calls the macro again. The lists are: the fields, the arguments of `new`,
    // the initializers in `new`, and the builder methods. A list that a rule does not extend is matched as
    // one token tree. So `pub durable: bool = false,` adds the field `pub durable: bool`, no argument, the
    // initializer `durable: false`, and the method `fn durable(self)`.
    //
    // A flag: its builder method sets it.
    (@next $attr:tt $name:ident [$($field:tt)*] $args:tt [$($initializer:tt)*] [$($method:tt)*]
        $(#[$doc:meta])* pub $property:ident: bool = false, $($remaining:tt)*
    ) => {
        $crate::capability! {
            @next $attr $name [$($field)* $(#[$doc])* pub $property: bool,] $args [$($initializer)* $property: false,] [
                $($method)*
                $(#[$doc])*
                #[must_use]
                pub const fn $property(self) -> Self {
                    Self { $property: true, ..self }
                }
            ] $($remaining)*
        }
    };
    // An `Option`: its builder method takes the inner value.
    (@next $attr:tt $name:ident [$($field:tt)*] $args:tt [$($initializer:tt)*] [$($method:tt)*]
        $(#[$doc:meta])* pub $property:ident: Option<$type:ty> = None, $($remaining:tt)*
    ) => {
        $crate::capability! {
            @next $attr $name [$($field)* $(#[$doc])* pub $property: Option<$type>,] $args [$($initializer)* $property: None,] [
                $($method)*
                $(#[$doc])*
                #[must_use]
                pub const fn $property(self, $property: $type) -> Self {
                    Self { $property: Some($property), ..self }
                }
            ] $($remaining)*
        }
    };
    // Any other default: its builder method takes the value.
    (@next $attr:tt $name:ident [$($field:tt)*] $args:tt [$($initializer:tt)*] [$($method:tt)*]
        $(#[$doc:meta])* pub $property:ident: $type:ty = $default:expr, $($remaining:tt)*
    ) => {
        $crate::capability! {
            @next $attr $name [$($field)* $(#[$doc])* pub $property: $type,] $args [$($initializer)* $property: $default,] [
                $($method)*
                $(#[$doc])*
                #[must_use]
                pub const fn $property(self, $property: $type) -> Self {
                    Self { $property, ..self }
                }
            ] $($remaining)*
        }
    };
    // No default: an argument of `new`.
    (@next $attr:tt $name:ident [$($field:tt)*] [$($arg:tt)*] [$($initializer:tt)*] $method:tt
        $(#[$doc:meta])* pub $property:ident: $type:ty, $($remaining:tt)*
    ) => {
        $crate::capability! {
            @next $attr $name [$($field)* $(#[$doc])* pub $property: $type,] [$($arg)* $property: $type,]
            [$($initializer)* $property,] $method $($remaining)*
        }
    };
    // No properties are left, so generate the struct and its methods.
    (@next [$($attr:tt)*] $name:ident [$($field:tt)*] [$($arg:tt)*] [$($initializer:tt)*] [$($method:tt)*]) => {
        $($attr)*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $name {
            $($field)*
        }

        impl $name {
            /// Describes a backend that guarantees only what the trait requires.
            #[must_use]
            pub const fn new($($arg)*) -> Self {
                Self { $($initializer)* }
            }

            $($method)*
        }
    };
}
