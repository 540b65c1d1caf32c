//! Effects that end the barrier's transaction by themselves.

use saga::{HandlerResult, Key};
use testkit::Failed;

use super::{Bank, schema};

const PAYMENT: i32 = 7;

/// The statements of an effect, where `PAY` moves the money, and whether the call succeeds. A call that fails is repeated
/// with a plain effect.
const EFFECTS: [(&str, bool); 9] = [
    ("PAY", true),
    ("SAVEPOINT own; PAY; ROLLBACK TO own; PAY", true),
    ("PAY; COMMIT AND CHAIN", true),
    ("COMMIT AND CHAIN; PAY", true),
    ("PAY; COMMIT; BEGIN", true),
    ("PAY; COMMIT", false),
    ("PAY; ROLLBACK", false),
    ("PAY; ROLLBACK AND CHAIN", false),
    ("PAY; ROLLBACK AND CHAIN; PAY", false),
];

/// Runs a step or its compensation in a transaction of its own, with `sql` as the effect. A step returns its response.
pub(super) trait Driver {
    async fn call(
        &self,
        bank: &Bank,
        key: Key<'_>,
        sql: String,
        response: Option<i32>,
    ) -> HandlerResult<Option<i32>>;
}

struct Native;

pub(super) async fn a_step_and_its_refund_apply_once_however_their_effects_end(
    url: &str,
) -> Result<(), Failed> {
    check_effects(url, &Native).await
}

pub(super) async fn check_effects(url: &str, driver: &impl Driver) -> Result<(), Failed> {
    let schema = schema();
    let bank = Bank::open(url, &schema).await?;
    let pay = format!("INSERT INTO {schema}.payments (saga) VALUES ('')");
    let mut payments = 0;

    // The barrier does not store a response of `None`.
    for response in [None, Some(PAYMENT)] {
        for (effect, succeeds) in EFFECTS {
            let saga = format!("{effect} {response:?}");

            for is_undo in [false, true] {
                let key = Key {
                    saga: &saga,
                    step: "charge",
                    is_undo,
                };
                let first = driver
                    .call(&bank, key, effect.replace("PAY", &pay), response)
                    .await;
                assert_eq!(first.is_ok(), succeeds, "{key:?}: {first:?}");

                let repeated = driver.call(&bank, key, pay.clone(), response).await;
                assert_eq!(repeated.unwrap(), response, "{key:?}");
                payments += 1;
                assert_eq!(bank.payments().await?.0, payments, "{key:?}");
            }
        }
    }

    bank.drop_schema().await
}

impl Driver for Native {
    async fn call(
        &self,
        bank: &Bank,
        key: Key<'_>,
        sql: String,
        response: Option<i32>,
    ) -> HandlerResult<Option<i32>> {
        let mut connection = bank.postgres.connection().await?;
        let tx = connection.transaction().await?;

        let result = if key.is_undo {
            let refund = async |stored: Option<i32>| {
                assert_eq!(stored, response);
                Ok(tx.batch_execute(&sql).await?)
            };
            bank.barrier.undo_in(&tx, key, refund).await.map(|()| response)
        } else {
            let charge = async {
                tx.batch_execute(&sql).await?;
                Ok(response)
            };
            bank.barrier.act_in(&tx, key, charge).await
        };

        if result.is_ok() {
            tx.commit().await?;
        } else {
            tx.rollback().await?;
        }
        result
    }
}
