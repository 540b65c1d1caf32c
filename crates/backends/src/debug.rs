//! A macro for types of which only some fields are worth showing.

/// Implements `Debug` for a type, with these fields. What is deeper in it, or the result of a method, has a
/// name and a path.
///
/// ```
/// use std::fmt::Debug;
///
/// struct Store<K, C> {
///     name: String,
///     place: (String, [u8; 4]),
///     keys: Vec<K>,
///     clock: C,
/// }
///
/// backends::impl_debug!(<K, C: Debug> Store { name, folder: place.0, keys: keys.len(), clock });
///
/// let store = Store { name: "orders".to_owned(), place: ("/data".to_owned(), [0; 4]), keys: vec![7], clock: 1 };
/// assert_eq!(format!("{store:?}"), r#"Store { name: "orders", folder: "/data", keys: 1, clock: 1, .. }"#);
/// ```
#[macro_export]
macro_rules! impl_debug {
    ($(<$($param:ident $(: $bound:path)?),+>)? $type:ident {
        $($name:ident $(: $($path:tt $(($($arg:tt)*))?).+)?),* $(,)?
    }) => {
        impl $(<$($param $(: $bound)?),+>)? ::std::fmt::Debug for $type $(<$($param),+>)? {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.debug_struct(stringify!($type))
                    $(.field(
                        stringify!($name),
                        $crate::impl_debug!(@ self.$name $(=> self.$($path $(($($arg)*))?).+)?),
                    ))*
                    .finish_non_exhaustive()
            }
        }
    };
    (@ $field:expr) => {
        &$field
    };
    (@ $field:expr => $path:expr) => {
        &$path
    };
}
