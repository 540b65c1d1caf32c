//! A macro that implements `Debug` with only some of a type's fields.

/// Implements `Debug` for a type, and shows only the listed fields. `label: path` shows a nested field or the
/// result of a method under that label.
///
/// ```
/// use std::fmt::Debug;
///
/// struct Store<K, C> {
///     name: String,
///     location: (String, [u8; 4]),
///     keys: Vec<K>,
///     clock: C,
/// }
///
/// backends::impl_debug!(<K, C: Debug> Store { name, directory: location.0, keys: keys.len(), clock });
///
/// let store = Store { name: "orders".to_owned(), location: ("/data".to_owned(), [0; 4]), keys: vec![7], clock: 1 };
/// assert_eq!(format!("{store:?}"), r#"Store { name: "orders", directory: "/data", keys: 1, clock: 1, .. }"#);
/// ```
#[macro_export]
macro_rules! impl_debug {
    // The input is `<K, C: Debug> Type { field, label: path }`; the generics are optional. A path is a chain
    // of segments with dots between them, each a field, an index or a method call: `location.0`,
    // `keys.len()`.
    ($(<$($param:ident $(: $bound:path)?),+>)? $type:ident {
        $($name:ident $(: $($segment:tt $(($($arg:tt)*))?).+)?),* $(,)?
    }) => {
        impl $(<$($param $(: $bound)?),+>)? ::std::fmt::Debug for $type $(<$($param),+>)? {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.debug_struct(stringify!($type))
                    $(.field(
                        stringify!($name),
                        $crate::impl_debug!(@value self.$name $(=> self.$($segment $(($($arg)*))?).+)?),
                    ))*
                    .finish_non_exhaustive()
            }
        }
    };
    // Internal rules: the value is the path if there is one, otherwise the field.
    (@value $field:expr) => {
        &$field
    };
    (@value $field:expr => $path:expr) => {
        &$path
    };
}
