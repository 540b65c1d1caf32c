//! The `main` of a binary, and its exit codes.

use std::{error::Error, fmt, iter, process::ExitCode};

use backends::__private::causes;
use clap::Parser;

use crate::{BoxError, flags, matches, print_error};

/// The complete `main` of a binary: parses its flags, calls `drive`, and returns the exit code.
///
/// An error is printed in one line after the name of the binary, as [`describe_error`] writes it. The
/// exit code is that of [`ExitStatus::Usage`] if the error is or was caused by a [`Usage`], and otherwise
/// that of [`ExitStatus::Failed`].
pub fn main<A, E>(drive: impl FnOnce(&A) -> Result<ExitStatus, E>) -> ExitCode
where
    A: Parser,
    E: fmt::Display + AsRef<dyn Error + Send + Sync>,
{
    let command = A::command();
    let name = command.get_name().to_owned();

    let status = match matches(command, std::env::args_os()).map(|matches| flags(&matches)) {
        Ok(Ok(args)) => ended(&name, drive(&args)),
        Ok(Err(usage)) => ended(&name, Err(BoxError::from(usage))),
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

    print_error(&format!("{name}: {}", describe_error(&error)));

    if error_chain(error.as_ref()).any(<dyn Error>::is::<Usage>) {
        ExitStatus::Usage
    } else {
        ExitStatus::Failed
    }
}

/// Returns `error` in one line for the user, with its causes if `{:#}` shows them, as it does for `anyhow`.
///
/// Unlike `{:#}`, this leaves out the error's [`RetryClass`](backends::RetryClass), and the causes that an earlier part
/// already contains: drivers often quote a cause in the text of their error, and return it as well.
pub fn describe_error<E>(error: &E) -> String
where
    E: fmt::Display + AsRef<dyn Error + Send + Sync>,
{
    let text = format!("{error:#}");
    let outermost: &(dyn Error + 'static) = error.as_ref();

    // Only a text that consists of exactly the chain of sources is rebuilt.
    let links: Vec<_> = error_chain(outermost).map(ToString::to_string).collect();
    if links.join(": ") != text {
        return text;
    }

    let mut line = outermost.to_string();
    for cause in causes(outermost).map(ToString::to_string) {
        if !line.to_lowercase().contains(&cause.to_lowercase()) {
            line.push_str(": ");
            line.push_str(&cause);
        }
    }
    line
}

/// The error itself, then its source, then the source of that, and so on.
fn error_chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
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
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn a_cause_that_was_quoted_is_not_repeated() {
        // The outermost error quotes the innermost cause, in another letter case.
        let error = anyhow!("Connection refused")
            .context("no broker answers")
            .context("no server: connection refused");
        assert_eq!(
            describe_error(&error),
            "no server: connection refused: no broker answers"
        );
    }

    #[test]
    fn an_error_that_does_not_show_its_causes_is_left_as_it_is() {
        let error: BoxError = anyhow!("Connection refused").context("no server").into();
        assert_eq!(describe_error(&error), "no server");
    }

    #[test]
    fn the_retry_class_is_left_out_but_not_the_cause_behind_it() {
        let refused = backends::Error::permanent("no such seat").with_source("row 7 is full");
        let error = anyhow!(refused).context("cannot book");
        assert_eq!(describe_error(&error), "cannot book: no such seat: row 7 is full");
    }
}
