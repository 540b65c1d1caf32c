//! Macros for the contracts that backends implement.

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

/// Writes the methods of a [`contract!`] for an item, one after the other.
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

/// Writes a method of a [`contract!`] for an item.
#[doc(hidden)]
#[macro_export]
macro_rules! contract_method {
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
    // A boxed future borrows its arguments for one lifetime, which is written into every reference.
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
