//! Macros that make a trait with async methods usable as `dyn`.
//!
//! A *contract* is the trait that all backends of a pattern implement. Its methods return `impl Future`, so
//! it is not object safe. Its *twin* is a second trait with the same methods, which return boxed futures.
//! Three macros write the twin and the forwarding methods:
//!
//! 1. [`contract!`](crate::contract!) declares the trait, and a macro of the same name that remembers its
//!    methods.
//! 2. `contract_methods!` goes through these methods, and marks those that return a future as `async`.
//! 3. `contract_method!` writes one method in the requested form: `declared`, `required`, `boxed` or
//!    `forwarded`.

use std::pin::Pin;

/// A boxed future, as the methods of object-safe traits return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Declares a contract, and a macro of the same name that writes its methods for other items.
///
/// | call | methods |
/// |---|---|
/// | `Store!(declared);` | those of an object-safe twin: as in the contract, but they return a [`BoxFuture`] |
/// | `Store!(required);` | the same, without default implementations |
/// | `Store!(boxed);` | the twin, for an implementation of the contract |
/// | `Store!(forwarded);` | the contract, for a pointer to an implementation or to the twin |
///
/// The methods of a contract take `&self`, and return a value or an `impl Future<Output = ..> + Send`.
/// Provided methods are forwarded like the others. The type `BoxFuture` has to be in scope. Futures of a
/// generic twin need bounds: `Store!(declared [where K: 'a]);`.
///
/// ```
/// use std::{fmt::Debug, sync::Arc};
///
/// use backends::BoxFuture;
///
/// backends::contract! {
///     /// Stores numbers by name.
///     pub trait Store: Debug + Send + Sync {
///         /// Returns a number. Cancel safe.
///         fn load(&self, name: &str) -> impl Future<Output = Option<u64>> + Send;
///     }
/// }
///
/// /// The object-safe twin of [`Store`].
/// pub trait DynStore: Debug + Send + Sync {
///     Store!(declared);
/// }
///
/// impl<S: Store> DynStore for S {
///     Store!(boxed);
/// }
///
/// impl Store for Arc<dyn DynStore + '_> {
///     Store!(forwarded);
/// }
///
/// #[derive(Debug)]
/// struct Lengths;
///
/// impl Store for Lengths {
///     async fn load(&self, name: &str) -> Option<u64> {
///         Some(name.len() as u64)
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let store: Arc<dyn DynStore> = Arc::new(Lengths);
/// let task = tokio::spawn(async move { Store::load(&store, "seven").await });
/// assert_eq!(task.await.unwrap(), Some(5));
/// # }
/// ```
#[macro_export]
macro_rules! contract {
    ($(#[$attr:meta])* pub trait $contract:ident $($rest:tt)*) => {
        $crate::contract! { @ $contract [$(#[$attr])* pub trait $contract] $($rest)* }
    };
    (@ $contract:ident [$($head:tt)*] { $($methods:tt)* }) => {
        $($head)* { $($methods)* }

        macro_rules! $contract {
            ($kind:ident) => {
                $crate::contract_methods! { [$kind $contract []] { $($methods)* } }
            };
            ($kind:ident $bounds:tt) => {
                $crate::contract_methods! { [$kind $contract $bounds] { $($methods)* } }
            };
        }
    };
    // Copies the head of the trait, up to the methods.
    (@ $contract:ident [$($head:tt)*] $next:tt $($rest:tt)*) => {
        $crate::contract! { @ $contract [$($head)* $next] $($rest)* }
    };
}

/// Writes the methods of a [`contract!`], one after the other. `$item` is `[form contract [bounds]]`.
///
/// The rules match, in order: the end; a method that returns a future, without and with a default body; any
/// other method, without and with one.
#[doc(hidden)]
#[macro_export]
macro_rules! contract_methods {
    ($item:tt {}) => {};
    ($item:tt {
        $(#[$attr:meta])* fn $name:ident $args:tt -> impl Future<Output = $output:ty> + Send; $($rest:tt)*
    }) => {
        $crate::contract_method! { $item [$(#[$attr])*] async fn $name $args -> $output, ; }
        $crate::contract_methods! { $item { $($rest)* } }
    };
    ($item:tt {
        $(#[$attr:meta])* fn $name:ident $args:tt -> impl Future<Output = $output:ty> + Send $body:block
        $($rest:tt)*
    }) => {
        $crate::contract_method! { $item [$(#[$attr])*] async fn $name $args -> $output, { Box::pin($body) } }
        $crate::contract_methods! { $item { $($rest)* } }
    };
    ($item:tt { $(#[$attr:meta])* fn $name:ident $args:tt -> $output:ty; $($rest:tt)* }) => {
        $crate::contract_method! { $item [$(#[$attr])*] fn $name $args -> $output, ; }
        $crate::contract_methods! { $item { $($rest)* } }
    };
    ($item:tt { $(#[$attr:meta])* fn $name:ident $args:tt -> $output:ty $body:block $($rest:tt)* }) => {
        $crate::contract_method! { $item [$(#[$attr])*] fn $name $args -> $output, $body }
        $crate::contract_methods! { $item { $($rest)* } }
    };
}

/// Writes one method of a [`contract!`] in the requested form. `$end` is `;` or the default body.
#[doc(hidden)]
#[macro_export]
macro_rules! contract_method {
    // Methods without a future keep their signature in every form.
    ([declared $contract:ident $bounds:tt] [$($attr:tt)*] fn $name:ident $args:tt -> $output:ty, $end:tt) => {
        $($attr)* fn $name $args -> $output $end
    };
    ([required $contract:ident $bounds:tt] [$($attr:tt)*] fn $name:ident $args:tt -> $output:ty, $end:tt) => {
        $($attr)* fn $name $args -> $output;
    };
    ([boxed $contract:ident $bounds:tt] $attr:tt
        fn $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) -> $output:ty, $end:tt
    ) => {
        fn $name(&$self $(, $arg: $type)*) -> $output {
            $contract::$name($self $(, $arg)*)
        }
    };
    ([forwarded $contract:ident $bounds:tt] $attr:tt
        fn $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) -> $output:ty, $end:tt
    ) => {
        fn $name(&$self $(, $arg: $type)*) -> $output {
            (**$self).$name($($arg),*)
        }
    };
    ([forwarded $contract:ident $bounds:tt] $attr:tt
        async fn $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) -> $output:ty, $end:tt
    ) => {
        async fn $name(&$self $(, $arg: $type)*) -> $output {
            (**$self).$name($($arg),*).await
        }
    };
    // The remaining forms return a boxed future, which borrows all arguments for one lifetime `'a`. The next
    // three rules copy the arguments token by token, and write `'a` into every reference.
    ($item:tt $attr:tt async fn $name:ident($($args:tt)*) -> $output:ty, $end:tt) => {
        $crate::contract_method! { @borrow [$item $attr $name($($args)*) $output, $end] [] $($args)* }
    };
    (@borrow $method:tt [$($args:tt)*] & $($rest:tt)*) => {
        $crate::contract_method! { @borrow $method [$($args)* &'a] $($rest)* }
    };
    (@borrow $method:tt [$($args:tt)*] '_ $($rest:tt)*) => {
        $crate::contract_method! { @borrow $method [$($args)* 'a] $($rest)* }
    };
    (@borrow $method:tt [$($args:tt)*] $next:tt $($rest:tt)*) => {
        $crate::contract_method! { @borrow $method [$($args)* $next] $($rest)* }
    };
    // All arguments are copied: writes the method.
    (@borrow
        [[declared $contract:ident [$($bounds:tt)*]] [$($attr:tt)*] $name:ident $unused:tt $output:ty, $end:tt]
        [$($args:tt)*]
    ) => {
        $($attr)* fn $name<'a>($($args)*) -> BoxFuture<'a, $output> $($bounds)* $end
    };
    (@borrow
        [[required $contract:ident [$($bounds:tt)*]] [$($attr:tt)*] $name:ident $unused:tt $output:ty, $end:tt]
        [$($args:tt)*]
    ) => {
        $($attr)* fn $name<'a>($($args)*) -> BoxFuture<'a, $output> $($bounds)*;
    };
    (@borrow
        [[boxed $contract:ident [$($bounds:tt)*]] $attr:tt
            $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) $output:ty, $end:tt]
        [$($args:tt)*]
    ) => {
        fn $name<'a>($($args)*) -> BoxFuture<'a, $output> $($bounds)* {
            Box::pin($contract::$name($self $(, $arg)*))
        }
    };
}
