//! The names of version 0.1.0 that have been replaced. They forward to the new ones.

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `print_error`")]
pub fn complain(message: &str) {
    crate::print_error(message);
}
