//! The metrics of commands and readers.

use cqrs::{Aggregates, CommandId, Memory};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};

use crate::bank::{Account, BankCommand};

#[test]
fn commands_are_counted_by_how_they_ended() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();

    metrics::with_local_recorder(&recorder, || {
        runtime.block_on(async {
            let accounts = Aggregates::<Account, _>::new(&Memory::new());
            for _ in 0..3 {
                accounts
                    .execute_once(CommandId(1), "a", BankCommand::Deposit(1))
                    .await
                    .unwrap();
            }

            accounts.execute("a", BankCommand::Withdraw(2)).await.unwrap_err();
        });
    });

    let counters = snapshotter.snapshot().into_vec();
    let counted = |outcome: &str| {
        let found = counters.iter().find(|(key, ..)| {
            let has = |label, value| key.key().labels().any(|l| l.key() == label && l.value() == value);
            key.key().name() == "patterns.cqrs.commands"
                && has("outcome", outcome)
                && has("backend", "memory")
        });

        match found {
            Some((.., DebugValue::Counter(count))) => *count,
            _ => 0,
        }
    };

    assert_eq!(
        (counted("ok"), counted("repeated"), counted("refused")),
        (1, 2, 1)
    );
}
