//! [`Outcomes`]: the results of a batch, which can fail in part.

use std::{
    ops::{Deref, DerefMut},
    slice, vec,
};

use crate::Result;

/// One result for each item of a batch, in the order of the items.
///
/// Some items can fail while others succeed, so the compiler warns if you ignore this. Call [`all`](Self::all)
/// to fail if any item has failed, or use it like a `Vec` to look at each result.
///
/// ```
/// use backends::{Error, Outcomes};
///
/// let outcomes = Outcomes::from(vec![Ok(1), Err(Error::transient("full"))]);
/// assert!(outcomes[0].is_ok());
/// assert!(outcomes.all().is_err());
/// ```
#[derive(Clone, Debug)]
#[must_use = "a batch can fail in part: call `all`, or check each result"]
pub struct Outcomes<T>(Vec<Result<T>>);

impl<T> Outcomes<T> {
    /// Returns the values of all items.
    ///
    /// # Errors
    ///
    /// Returns the error of the first item that has failed. Its [`retry`](crate::Error::retry) describes that
    /// item alone: others may have succeeded, so repeating the whole batch can repeat their effects.
    pub fn all(self) -> Result<Vec<T>> {
        self.0.into_iter().collect()
    }
}

impl<T> Deref for Outcomes<T> {
    type Target = Vec<Result<T>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for Outcomes<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<T> From<Vec<Result<T>>> for Outcomes<T> {
    fn from(results: Vec<Result<T>>) -> Self {
        Self(results)
    }
}

impl<T> From<Outcomes<T>> for Vec<Result<T>> {
    fn from(outcomes: Outcomes<T>) -> Self {
        outcomes.0
    }
}

impl<T> FromIterator<Result<T>> for Outcomes<T> {
    fn from_iter<I: IntoIterator<Item = Result<T>>>(results: I) -> Self {
        Self(results.into_iter().collect())
    }
}

impl<T> IntoIterator for Outcomes<T> {
    type Item = Result<T>;
    type IntoIter = vec::IntoIter<Result<T>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, T> IntoIterator for &'a Outcomes<T> {
    type Item = &'a Result<T>;
    type IntoIter = slice::Iter<'a, Result<T>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;

    #[test]
    fn all_returns_every_value_or_the_first_error() {
        assert_eq!(Outcomes::from_iter([Ok(1), Ok(2)]).all().unwrap(), [1, 2]);

        let failed = [
            Ok(1),
            Err(Error::transient("first")),
            Err(Error::permanent("second")),
        ];
        let error = Outcomes::from_iter(failed).all().unwrap_err();
        assert_eq!(error.to_string(), "first");
    }

    #[test]
    fn a_single_result_can_be_taken_out() {
        assert_eq!(Outcomes::from_iter([Ok(1), Ok(2)]).remove(1).unwrap(), 2);
    }
}
