//! cqrs-es with an in-memory store. Unlike the one that the package provides, this store prints nothing, checks nothing and copies less.

use std::{
    collections::HashMap,
    convert::Infallible,
    hint::black_box,
    sync::{PoisonError, RwLock},
};

use cqrs_es::{
    Aggregate, AggregateContext, AggregateError, CqrsFramework, DomainEvent, EventEnvelope, EventStore,
    event_sink::EventSink,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::Work;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
}

enum Command {
    Deposit(u64),
    Fill(usize),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Deposited {
    amount: u64,
}

impl DomainEvent for Deposited {
    fn event_type(&self) -> String {
        "deposited".to_owned()
    }

    fn event_version(&self) -> String {
        "1".to_owned()
    }
}

impl Aggregate for Account {
    const TYPE: &'static str = "account";
    type Command = Command;
    type Event = Deposited;
    type Error = Infallible;
    type Services = ();

    async fn handle(&mut self, command: Command, (): &(), sink: &EventSink<Self>) -> Result<(), Infallible> {
        match command {
            Command::Deposit(amount) => sink.write(Deposited { amount }, self).await,
            Command::Fill(count) => {
                for _ in 0..count {
                    sink.write(Deposited { amount: 1 }, self).await;
                }
            }
        }
        Ok(())
    }

    fn apply(&mut self, event: Deposited) {
        self.balance += event.amount;
    }
}

#[derive(Default)]
struct Quiet {
    streams: RwLock<HashMap<String, Vec<EventEnvelope<Account>>>>,
}

struct Context {
    id: String,
    account: Account,
    sequence: usize,
}

impl AggregateContext<Account> for Context {
    fn aggregate(&mut self) -> &mut Account {
        &mut self.account
    }
}

type Failed = AggregateError<Infallible>;

impl EventStore<Account> for Quiet {
    type AC = Context;

    async fn load_events(&self, id: &str) -> Result<Vec<EventEnvelope<Account>>, Failed> {
        let streams = self.streams.read().unwrap_or_else(PoisonError::into_inner);
        Ok(streams.get(id).cloned().unwrap_or_default())
    }

    async fn load_aggregate(&self, id: &str) -> Result<Context, Failed> {
        let streams = self.streams.read().unwrap_or_else(PoisonError::into_inner);
        let events = streams.get(id).map_or(&[][..], Vec::as_slice);
        let mut account = Account::default();
        events
            .iter()
            .for_each(|event| account.apply(event.payload.clone()));
        Ok(Context {
            id: id.to_owned(),
            account,
            sequence: events.len(),
        })
    }

    async fn commit(
        &self,
        events: Vec<Deposited>,
        context: Context,
        metadata: HashMap<String, String>,
    ) -> Result<Vec<EventEnvelope<Account>>, Failed> {
        let Context { id, sequence, .. } = context;
        let envelopes: Vec<_> = (sequence + 1..)
            .zip(events)
            .map(|(sequence, payload)| EventEnvelope {
                aggregate_id: id.clone(),
                sequence,
                payload,
                metadata: metadata.clone(),
            })
            .collect();
        let mut streams = self.streams.write().unwrap_or_else(PoisonError::into_inner);
        streams.entry(id).or_default().extend(envelopes.iter().cloned());
        Ok(envelopes)
    }
}

pub(crate) fn measure(runtime: &Runtime, work: &Work) -> f64 {
    let accounts = CqrsFramework::<Account, _>::new(Quiet::default(), Vec::new(), ());
    runtime.block_on(async {
        for account in work.long() {
            accounts
                .execute(account, Command::Fill(work.before))
                .await
                .expect("it is filled");
        }
    });
    work.time(runtime, async {
        for account in work.keys() {
            black_box(accounts.execute(black_box(account), Command::Deposit(5)).await)
                .expect("it takes money");
        }
    })
}
