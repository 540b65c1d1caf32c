//! What `?` makes of the errors in a step, and in an effect behind a barrier.

use std::{error, fmt, io, rc::Rc};

use anyhow::anyhow;
use saga::{Error, StepError, StepResult};

/// An error of a service that borrows, and is not `Send`.
#[derive(Debug)]
struct AfterPayment<'a>(&'a str, Rc<Error>);

impl fmt::Display for AfterPayment<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl error::Error for AfterPayment<'_> {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&*self.1)
    }
}

/// What `error` becomes by itself, and in each wrapper.
fn wrapped(error: fn() -> Error) -> [StepError; 7] {
    [
        error().into(),
        anyhow!(error()).into(),
        anyhow!(error()).context("inner").context("outer").into(),
        Box::<dyn error::Error>::from(error()).into(),
        Box::<dyn error::Error>::from(anyhow!(error())).into(),
        StepError::from_boxed(error().into()),
        StepError::from_boxed(anyhow!(error()).into()),
    ]
}

#[test]
fn never_and_later_keep_their_meaning_in_every_wrapper() {
    for fail in wrapped(|| Error::permanent("declined")) {
        assert!(
            matches!(&fail, StepError::Refused(why) if why.ends_with("declined (invalid)")),
            "{fail:?}"
        );
    }

    for fail in wrapped(|| Error::transient("busy").with_source(Error::permanent("declined"))) {
        assert!(
            matches!(&fail, StepError::Unknown(why) if why.contains("busy")),
            "{fail:?}"
        );
    }
}

#[test]
fn other_errors_are_unknown_and_keep_their_causes() {
    let reset = anyhow!(io::Error::other("reset")).context("charging");
    assert_eq!(
        StepError::from(reset),
        StepError::Unknown("charging: reset".to_owned())
    );

    let quoted = anyhow!("paid, but {}", Error::permanent("no receipt"));
    assert!(matches!(StepError::from(quoted), StepError::Unknown(_)));

    assert!(matches!(
        StepError::unknown(anyhow!(Error::permanent("declined"))),
        StepError::Unknown(_)
    ));
}

#[test]
fn an_error_type_of_the_service_is_no_refusal_because_of_its_source() {
    fn convert(error: impl error::Error) -> StepResult {
        Err(error)?
    }

    let text = String::from("paid");
    let fail = convert(AfterPayment(&text, Rc::new(Error::permanent("no receipt"))));
    assert_eq!(
        fail,
        Err(StepError::Unknown("paid: no receipt (invalid)".to_owned()))
    );
}

#[cfg(feature = "anyhow")]
#[tokio::test]
async fn a_step_is_compensated_unless_its_anyhow_error_is_a_refusal() {
    use saga::{Call, Engine, HandlerResult, Memory, Saga, SagaOutcome, Step};

    async fn charge(_: &mut bool, bank: &Call<fn() -> anyhow::Result<()>>) -> HandlerResult {
        bank.services()()?;
        Ok(())
    }

    async fn refund(is_refunded: &mut bool, _: &Call<fn() -> anyhow::Result<()>>) -> HandlerResult {
        *is_refunded = true;
        Ok(())
    }

    let declines: fn() -> anyhow::Result<()> = || Err(Error::permanent("declined").into());
    let is_away: fn() -> anyhow::Result<()> = || Err(Error::transient("no answer").into());

    for (bank, needs_refund) in [(declines, false), (is_away, true)] {
        let saga = Saga::new([Step::new("charge", charge).undo(refund)]);
        let ended = Engine::new(saga, bank, Memory::new())
            .unwrap()
            .execute("order", false)
            .await
            .unwrap();

        assert!(
            matches!(ended, SagaOutcome::Undone { value, .. } if value == needs_refund),
            "{ended:?}"
        );
    }
}
