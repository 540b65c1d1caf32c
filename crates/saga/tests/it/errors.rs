//! What `?` makes of the errors in a step, and how much of their input the engine's own errors quote.

use std::assert_matches;

use anyhow::anyhow;
use saga::{
    Call, Engine, Error, HandlerError, HandlerResult, Memory, Operator, Saga, SagaId, SagaOutcome, Step,
};

#[tokio::test]
async fn a_step_is_compensated_unless_its_anyhow_error_is_a_refusal() {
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

    let declines_in_context: fn() -> anyhow::Result<()> =
        || Err(anyhow!(Error::permanent("declined")).context("charging"));
    let overrules: fn() -> anyhow::Result<()> = || {
        Err(Error::transient("paid")
            .with_source(Error::permanent("no receipt"))
            .into())
    };
    let quotes: fn() -> anyhow::Result<()> = || Err(anyhow!("paid, but {}", Error::permanent("no receipt")));

    for (bank, needs_refund) in [
        (declines, false),
        (declines_in_context, false),
        (is_away, true),
        (overrules, true),
        (quotes, true),
    ] {
        let saga = Saga::new([Step::new("charge", charge).undo(refund)]);
        let ended = Engine::new(saga, bank, Memory::new())
            .unwrap()
            .execute("order", false)
            .await
            .unwrap();

        assert_matches!(ended, SagaOutcome::Undone { value, .. } if value == needs_refund);
    }
}

#[tokio::test]
async fn an_error_does_not_repeat_an_input_of_megabytes() {
    async fn succeed<T>(_: &mut T, _: &Call) -> HandlerResult {
        Ok(())
    }

    let (huge, log) = ("x".repeat(4 << 20), Memory::new());
    let saga = |name: &str| Saga::new([Step::new(name, succeed::<String>)]);
    let engine = Engine::new(saga("pay"), (), log.clone()).unwrap();

    // Another release stores a number where this one stores a long text.
    let stored = engine.execute("long", huge[..500_000].to_owned()).await.unwrap();
    assert!(stored.is_completed());
    let other = Engine::new(Saga::new([Step::new("pay", succeed::<u32>)]), (), log.clone()).unwrap();

    for error in [
        engine.execute(huge.as_str(), String::new()).await.unwrap_err(),
        Operator::new(log)
            .retry(&SagaId::from(huge.as_str()))
            .await
            .unwrap_err(),
        Engine::new(saga(&huge), (), Memory::new()).unwrap_err(),
        other.execute_or_join("long", 0).await.unwrap_err(),
    ] {
        let text = HandlerError::from(error).to_string();
        assert!(text.len() < 400, "{} bytes", text.len());
    }
}
