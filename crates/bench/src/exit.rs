//! The `main` of a binary, and its exit codes.

use std::{error::Error, fmt, iter::successors, process::ExitCode};

use clap::Parser;

use crate::{args::parse, print_error};

/// The complete `main` of a binary: parses its flags, calls `drive`, and returns the exit code.
///
/// An error is printed in one line after the name of the binary, with its causes if `{:#}` shows them. The
/// exit code is that of [`ExitStatus::Usage`] if the error is or was caused by a [`Usage`], and otherwise
/// that of [`ExitStatus::Failed`].
pub fn main<A, E>(drive: impl FnOnce(&A) -> Result<ExitStatus, E>) -> ExitCode
where
    A: Parser,
    E: fmt::Display + AsRef<dyn Error + Send + Sync>,
{
    let status = match parse(std::env::args_os()) {
        Ok(args) => ended(A::command().get_name(), drive(&args)),
        Err(status) => status,
    };
    status.into()
}

/// Returns the status of the binary `name` whose work has ended with `result`; prints errors as [`main`]
/// does.
pub fn ended<E>(name: &str, result: Result<ExitStatus, E>) -> ExitStatus
where
    E: fmt::Display + AsRef<dyn Error + Send + Sync>,
{
    let error = match result {
        Ok(status) => return status,
        Err(error) => error,
    };

    let outermost: &(dyn Error + 'static) = error.as_ref();
    let message = without_repetition(format!("{error:#}"), outermost);
    print_error(&format!("{name}: {message}"));

    if error_chain(outermost).any(<dyn Error>::is::<Usage>) {
        ExitStatus::Usage
    } else {
        ExitStatus::Failed
    }
}

/// The error itself, then its source, then the source of that, and so on.
fn error_chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| error.source())
}

/// Removes the causes from `text`, the message of `error`, that an earlier part already contains: drivers
/// often quote a cause in the text of their error, and return it as well.
fn without_repetition(text: String, error: &(dyn Error + 'static)) -> String {
    let causes: Vec<_> = error_chain(error).map(ToString::to_string).collect();

    // Only a text that consists of exactly the chain of causes is rebuilt.
    if causes.len() < 2 || causes.join(": ") != text {
        return text;
    }

    let mut distinct_causes = Vec::new();
    let mut lowercase_so_far = String::new();
    for cause in causes {
        let lowercase = cause.to_lowercase();
        if !lowercase_so_far.contains(&lowercase) {
            lowercase_so_far.push_str(&lowercase);
            distinct_causes.push(cause);
        }
    }

    distinct_causes.join(": ")
}

/// How a binary ended. The exit codes are part of its interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExitStatus {
    /// 0: the run succeeded, and all checks passed.
    Ok,
    /// 1: the run could not be made, or too many of its operations failed.
    Failed,
    /// 2: the flags are invalid.
    Usage,
    /// 3: a threshold of `--fail-on` was violated.
    Threshold,
    /// 4: the result is worse than the baseline.
    Regression,
    /// 5: the offered rate was not sustained.
    Rate,
    /// 6: an invariant was violated.
    Invariant,
    /// 130: interrupted; the report is partial.
    Interrupted,
}

impl ExitStatus {
    /// The last lines of `--help`.
    pub const HELP: &'static str = "Exit codes: 0 ok, 1 failed, 2 usage, 3 threshold crossed, 4 regression, \
         5 rate not sustained, 6 invariant broken, 130 interrupted (with the partial report)";

    /// The exit code.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Threshold => 3,
            Self::Regression => 4,
            Self::Rate => 5,
            Self::Invariant => 6,
            Self::Interrupted => 130,
        }
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        Self::from(status.code())
    }
}

/// The flags do not fit together: the error of a binary that ends with [`ExitStatus::Usage`].
#[derive(Debug)]
pub struct Usage(pub String);

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Usage {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_that_was_quoted_is_not_repeated() {
        #[derive(Debug)]
        struct Failed(&'static str, Option<Box<Self>>);

        impl fmt::Display for Failed {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.0)
            }
        }

        impl Error for Failed {
            fn source(&self) -> Option<&(dyn Error + 'static)> {
                self.1.as_ref().map(|cause| &**cause as _)
            }
        }

        // The outermost error quotes the innermost cause, in another letter case.
        let refused = Failed("Connection refused", None);
        let driver = Failed("no broker answers", Some(Box::new(refused)));
        let error = Failed("no server: connection refused", Some(Box::new(driver)));
        let whole = "no server: connection refused: no broker answers: Connection refused";
        assert_eq!(
            without_repetition(whole.to_owned(), &error),
            "no server: connection refused: no broker answers"
        );

        // An error that shows its causes in its own way.
        assert_eq!(without_repetition("no server".to_owned(), &error), "no server");
    }
}
