//! Metadata on its way from commands to readers.

use cqrs::{Aggregates, CommandError, ErrorKind, EventError, Memory, Metadata, Projection, Recorded, View};

use crate::bank::{Account, BankCommand, SOON};

/// The user of each event.
#[derive(Default)]
struct Audit(Vec<Option<String>>);

impl Projection for Audit {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        self.0.push(event.metadata()?.get("user").map(str::to_owned));
        Ok(())
    }
}

#[tokio::test]
async fn a_view_sees_the_metadata_of_each_handle_and_no_other() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);
    let as_ann = accounts.with_metadata(&Metadata::new().with("user", "ann"));

    as_ann.execute("a", BankCommand::Deposit(1)).await.unwrap();
    accounts.execute("a", BankCommand::Deposit(1)).await.unwrap();
    let done = as_ann
        .clone()
        .execute("a", BankCommand::Deposit(1))
        .await
        .unwrap();

    let audit = View::follow(&store, Audit::default());
    let users = audit
        .read_after(done.position, SOON, |audit| audit.0.clone())
        .await
        .unwrap();

    assert_eq!(users, [Some("ann".to_owned()), None, Some("ann".to_owned())]);
}

#[tokio::test]
async fn too_much_metadata_fails_the_command() {
    let metadata = Metadata::new().with("a", "x".repeat(Metadata::MAX_BYTES - 3));
    let accounts = Aggregates::<Account, _>::new(&Memory::new()).with_metadata(&metadata);

    let Err(CommandError::Failed(error)) = accounts.execute("a", BankCommand::Deposit(1)).await else {
        panic!("it was done")
    };

    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(
        error.to_string().contains("the metadata has 8193 bytes"),
        "{error}"
    );
    assert_eq!(accounts.current("a").await.unwrap().version, 0);
}
