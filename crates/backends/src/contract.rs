//! Macros that make a trait with async methods usable as `dyn`.
//!
//! A *contract* is the trait that all backends of a pattern implement. Its methods return `impl Future`, so
//! it is not object safe. Its *twin* is a second trait with the same methods, which return boxed futures:
//!
//! ```text
//! contract:  fn load(&self, name: &str) -> impl Future<Output = u64> + Send;
//! twin:      fn load<'a>(&'a self, name: &'a str) -> BoxFuture<'a, u64>;
//! ```
//!
//! Three macros write the twin and the forwarding methods:
//!
//! 1. [`contract!`](crate::contract!) declares the trait, and a macro of the same name that remembers its
//!    methods.
//! 2. `contract_methods!` goes through these methods, and marks those that return a future as `async`.
//! 3. `contract_method!` writes one method in the requested *form*: `declared`, `required`, `boxed` or
//!    `forwarded`. The table at `contract!` explains them.

use std::pin::Pin;

/// A boxed future, as returned by the methods of object-safe traits.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Declares the trait that a pattern's backends implement (the *contract*), and helps you use it as `dyn`.
///
/// It also declares a macro with the trait's name, which generates the methods for an object-safe version of
/// the trait (its *twin*). For a trait named `Store`:
///
/// | call | generates |
/// |---|---|
/// | `Store!(declared);` | the twin's methods, which match the contract's but return a [`BoxFuture`] |
/// | `Store!(required);` | the same, without default implementations |
/// | `Store!(boxed);` | the twin's implementation for any type that implements the contract |
/// | `Store!(forwarded);` | the contract's implementation for a pointer to an implementation or to the twin |
///
/// A contract's methods must take `&self`, and return a value or an `impl Future<Output = ..> + Send`. Provided
/// methods are forwarded too. `BoxFuture` must be in scope. For a generic twin, add the bounds that its futures
/// need: `Store!(declared [where K: 'a]);`.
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
        $crate::contract! { @header $contract [$(#[$attr])* pub trait $contract] $($rest)* }
    };
    // Only the methods are left, so generate the trait and the macro of the same name.
    (@header $contract:ident [$($header:tt)*] { $($methods:tt)* }) => {
        $($header)* { $($methods)* }

        macro_rules! $contract {
            ($form:ident) => {
                $crate::contract_methods! { [$form $contract []] { $($methods)* } }
            };
            ($form:ident $bounds:tt) => {
                $crate::contract_methods! { [$form $contract $bounds] { $($methods)* } }
            };
        }
    };
    // Moves the next token of the generics and bounds of the trait to `$header`.
    (@header $contract:ident [$($header:tt)*] $next:tt $($rest:tt)*) => {
        $crate::contract! { @header $contract [$($header)* $next] $($rest)* }
    };
}

/// Generates the methods of a [`contract!`], one at a time. `$context` is `[form contract [bounds]]`.
///
/// The first rule matches the end of the input. The next two match a method that returns a future, without and
/// with a default body. The last two do the same for any other method.
#[doc(hidden)]
#[macro_export]
macro_rules! contract_methods {
    ($context:tt {}) => {};
    ($context:tt {
        $(#[$attr:meta])* fn $name:ident $args:tt -> impl Future<Output = $output:ty> + Send; $($rest:tt)*
    }) => {
        $crate::contract_method! { $context [$(#[$attr])*] async fn $name $args -> $output, ; }
        $crate::contract_methods! { $context { $($rest)* } }
    };
    ($context:tt {
        $(#[$attr:meta])* fn $name:ident $args:tt -> impl Future<Output = $output:ty> + Send $body:block
        $($rest:tt)*
    }) => {
        $crate::contract_method! { $context [$(#[$attr])*] async fn $name $args -> $output, { Box::pin($body) } }
        $crate::contract_methods! { $context { $($rest)* } }
    };
    ($context:tt { $(#[$attr:meta])* fn $name:ident $args:tt -> $output:ty; $($rest:tt)* }) => {
        $crate::contract_method! { $context [$(#[$attr])*] fn $name $args -> $output, ; }
        $crate::contract_methods! { $context { $($rest)* } }
    };
    ($context:tt { $(#[$attr:meta])* fn $name:ident $args:tt -> $output:ty $body:block $($rest:tt)* }) => {
        $crate::contract_method! { $context [$(#[$attr])*] fn $name $args -> $output, $body }
        $crate::contract_methods! { $context { $($rest)* } }
    };
}

/// Generates one method of a [`contract!`] in the requested form. `$body_or_semicolon` is `;` or the default
/// body.
#[doc(hidden)]
#[macro_export]
macro_rules! contract_method {
    // Methods without a future keep their signature in every form.
    ([declared $contract:ident $bounds:tt] [$($attr:tt)*] fn $name:ident $args:tt -> $output:ty, $body_or_semicolon:tt) => {
        $($attr)* fn $name $args -> $output $body_or_semicolon
    };
    ([required $contract:ident $bounds:tt] [$($attr:tt)*] fn $name:ident $args:tt -> $output:ty, $body_or_semicolon:tt) => {
        $($attr)* fn $name $args -> $output;
    };
    ([boxed $contract:ident $bounds:tt] $attr:tt
        fn $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) -> $output:ty, $body_or_semicolon:tt
    ) => {
        fn $name(&$self $(, $arg: $type)*) -> $output {
            $contract::$name($self $(, $arg)*)
        }
    };
    ([forwarded $contract:ident $bounds:tt] $attr:tt
        fn $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) -> $output:ty, $body_or_semicolon:tt
    ) => {
        fn $name(&$self $(, $arg: $type)*) -> $output {
            (**$self).$name($($arg),*)
        }
    };
    // An async method is forwarded without boxing its future again.
    ([forwarded $contract:ident $bounds:tt] $attr:tt
        async fn $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) -> $output:ty, $body_or_semicolon:tt
    ) => {
        async fn $name(&$self $(, $arg: $type)*) -> $output {
            (**$self).$name($($arg),*).await
        }
    };
    // The remaining forms return a boxed future, which borrows all arguments for one lifetime `'a`. This rule
    // saves the method in brackets, and starts with an empty list of rewritten arguments.
    ($context:tt $attr:tt async fn $name:ident($($args:tt)*) -> $output:ty, $body_or_semicolon:tt) => {
        $crate::contract_method! { @add_lifetime [$context $attr $name($($args)*) $output, $body_or_semicolon] [] $($args)* }
    };
    // The arguments move to that list token by token: `&` becomes `&'a`, `'_` becomes `'a`, and any other
    // token is copied.
    (@add_lifetime $method:tt [$($args:tt)*] & $($rest:tt)*) => {
        $crate::contract_method! { @add_lifetime $method [$($args)* &'a] $($rest)* }
    };
    (@add_lifetime $method:tt [$($args:tt)*] '_ $($rest:tt)*) => {
        $crate::contract_method! { @add_lifetime $method [$($args)* 'a] $($rest)* }
    };
    (@add_lifetime $method:tt [$($args:tt)*] $next:tt $($rest:tt)*) => {
        $crate::contract_method! { @add_lifetime $method [$($args)* $next] $($rest)* }
    };
    // All arguments are rewritten, so generate the method. There is one rule for each form.
    (@add_lifetime
        [[declared $contract:ident [$($bounds:tt)*]] [$($attr:tt)*] $name:ident $original_args:tt $output:ty, $body_or_semicolon:tt]
        [$($args:tt)*]
    ) => {
        $($attr)* fn $name<'a>($($args)*) -> BoxFuture<'a, $output> $($bounds)* $body_or_semicolon
    };
    (@add_lifetime
        [[required $contract:ident [$($bounds:tt)*]] [$($attr:tt)*] $name:ident $original_args:tt $output:ty, $body_or_semicolon:tt]
        [$($args:tt)*]
    ) => {
        $($attr)* fn $name<'a>($($args)*) -> BoxFuture<'a, $output> $($bounds)*;
    };
    (@add_lifetime
        [[boxed $contract:ident [$($bounds:tt)*]] $attr:tt
            $name:ident(&$self:ident $(, $arg:ident: $type:ty)* $(,)?) $output:ty, $body_or_semicolon:tt]
        [$($args:tt)*]
    ) => {
        // As with `compile_once`, other crates then link to the copy that the pattern's `open` has compiled.
        #[inline(never)]
        fn $name<'a>($($args)*) -> BoxFuture<'a, $output> $($bounds)* {
            Box::pin($contract::$name($self $(, $arg)*))
        }
    };
}
