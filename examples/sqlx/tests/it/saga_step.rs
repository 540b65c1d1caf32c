//! Runs the example of a saga's step.

use backends::HandlerResult;
use sqlx::PgPool;
use tokio::process::Command;

#[sqlx::test(migrations = false)]
async fn a_repeated_step_charges_once_and_its_undo_refunds(pool: PgPool) -> HandlerResult {
    let mut program = Command::new(env!("CARGO_BIN_EXE_sqlx_example"));
    let output = program.arg(crate::url(&pool)).output().await?;
    assert!(output.status.success(), "{output:?}");

    let printed = String::from_utf8(output.stdout)?;
    let saga = printed.split(' ').next().unwrap_or_default();
    let expected = format!(
        "{saga} is paid by payment 1; asked again, by payment 1\n\
         to be mailed: {saga} is paid by payment 1\n\
         to be mailed: {saga} is refunded\n"
    );
    assert_eq!(printed, expected);

    let payments = sqlx::query_scalar::<_, i64>("SELECT cents FROM example_payments ORDER BY id");
    assert_eq!(payments.fetch_all(&pool).await?, [500, -500]);
    Ok(())
}
