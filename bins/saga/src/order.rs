//! The saga of an order: reserve an item, charge the customer, confirm. Each order has a [`Scenario`], which
//! decides the fault that it meets.

use std::{sync::Arc, time::Duration};

use bench::Rng;
use saga::{Backoff, Call, DynSagaLog, HandlerError, HandlerResult, Saga, Step};
use serde::{Deserialize, Serialize};

use crate::{
    args::{FaultArgs, ShopArgs},
    catalog::price,
    shop::Ledger,
};

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) customer: u64,
    pub(crate) item: u64,
    pub(crate) cents: u64,
    /// The fault of this order.
    // The field keeps this name in stored sagas, so that those of earlier runs can still be read.
    #[serde(rename = "plot")]
    scenario: Scenario,
    /// The number of the payment, as the bank returned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    payment: Option<u64>,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
enum Scenario {
    /// No fault.
    Nothing,
    /// The last step is refused, so the others are compensated.
    Refused,
    /// The response to the reservation is lost.
    LostStock,
    /// The first response to the payment is lost.
    LostMoney,
    /// The customer cancels during the first step.
    Cancelled,
    /// The last step is refused, and the refund always fails, so the saga waits for an operator.
    Stuck,
}

impl Scenario {
    /// Draws a scenario at random, with the shares that the flags set.
    fn draw(rng: &mut Rng, faults: &FaultArgs) -> Self {
        let shares = [
            (Self::Refused, faults.refused),
            (Self::LostStock, faults.lost / 2.0),
            (Self::LostMoney, faults.lost / 2.0),
            (Self::Cancelled, faults.cancelled),
            (Self::Stuck, faults.stuck),
        ];

        // Each scenario takes its share of the range from 0 to 1.
        let mut point = rng.unit();
        for (scenario, share) in shares {
            point -= share;
            if point < 0.0 {
                return scenario;
            }
        }

        Self::Nothing
    }
}

impl Order {
    pub(crate) fn draw(rng: &mut Rng, shop: &ShopArgs, faults: &FaultArgs) -> Self {
        let item = rng.below(shop.items);
        let scenario = Scenario::draw(rng, faults);

        Self {
            customer: rng.below(shop.accounts),
            item,
            cents: price(item),
            scenario,
            payment: None,
        }
    }
}

/// The services that the steps call.
#[derive(Debug)]
pub(crate) struct Shop {
    pub(crate) ledger: Arc<Ledger>,
    /// The log through which customers cancel.
    pub(crate) log: Arc<dyn DynSagaLog>,
}

/// Defines the saga. Only `charge` is retried. So a lost response to the payment is overcome, while a lost
/// response to the reservation makes the saga undo it.
pub(crate) fn saga() -> Saga<Order, Shop> {
    let ms = Duration::from_millis;
    Saga::new([
        Step::new("reserve", reserve).undo(release),
        Step::new("charge", charge)
            .undo(refund)
            .retry(Backoff::times(3).first(ms(1)))
            .retry_undo(Backoff::times(4).first(ms(1))),
        Step::new("confirm", confirm),
    ])
}

/// Reserves the item. In all steps, `shop` dereferences to the `Shop`, and `shop.key()` is the idempotency
/// key of the call.
async fn reserve(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    // The step plays the customer, and cancels its own saga. It still makes the reservation.
    if order.scenario == Scenario::Cancelled {
        shop.log.as_ref().cancel(shop.saga()).await?;
    }
    shop.ledger.reserve(shop.key(), order.item).await?;
    lose_first_response(order, Scenario::LostStock, shop)
}

async fn release(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    shop.ledger.release(shop.key(), order.item).await
}

async fn charge(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    order.payment = Some(
        shop.ledger
            .charge(shop.key(), order.customer, order.cents)
            .await?,
    );
    lose_first_response(order, Scenario::LostMoney, shop)
}

async fn refund(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    if order.scenario == Scenario::Stuck {
        return Err(HandlerError::transient("the bank does not answer"));
    }
    shop.ledger.refund(shop.key(), order.customer).await?;
    order.payment = None;
    Ok(())
}

async fn confirm(order: &mut Order, _: &Call<Shop>) -> HandlerResult {
    // A step is an async function, though this one has nothing to wait for.
    let is_refused = async { matches!(order.scenario, Scenario::Refused | Scenario::Stuck) };
    if is_refused.await {
        Err(HandlerError::permanent("no courier"))
    } else {
        Ok(())
    }
}

/// Loses the first response, after the effect, if that is the fault of the order.
fn lose_first_response<S>(order: &Order, scenario: Scenario, call: &Call<S>) -> HandlerResult {
    if order.scenario == scenario && call.attempt() == 1 {
        return Err(HandlerError::transient("connection lost"));
    }
    Ok(())
}

#[test]
fn the_default_customers_can_pay_for_a_long_run() {
    use clap::Parser;

    let args = crate::Args::parse_from(["saga", "--requests", "4M"]).choose_customers();
    let mut spent = vec![0; args.shop.accounts as usize];
    let mut rng = Rng::new(1, 0);
    let mut unpaid = 0;

    for _ in 0..args.run.requests {
        let order = Order::draw(&mut rng, &args.shop, &args.faults);
        spent[order.customer as usize] += order.cents;
        unpaid += u32::from(spent[order.customer as usize] > crate::shop::INITIAL_BALANCE);
    }
    assert!(unpaid < 100, "{unpaid} orders");
}
