//! The ids of the messages that an inbox has handled or claimed.

use filters::Plan;
use streams::{
    DiskLedger, Inbox,
    inbox::{Claim, Id, InboxStore, SharedInboxStore},
};
use tokio::time::timeout;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, DEADLINE, SECOND},
};

/// The messages in the ledger of an inbox that one process owns.
const IN_LEDGER: [Id; 3] = [id(7, 1), id(7, 2), id(u64::MAX, 9)];

/// The messages of an inbox that processes share.
const HANDLED: Id = id(u64::MAX, 1);
const CLAIMED: Id = id(7, 1 << 63);
const FAILED: Id = id(7, 3);

/// The process that has claimed [`CLAIMED`].
const OWNER: u64 = u64::MAX - 1;

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("inbox_ledger", "fb60be5", &[Medium::Disk], check_ledger).written_by(write_ledger),
        Kind::new("shared_inbox", "fb6b33f9", Medium::BACKENDS, check_shared).written_by(write_shared),
        Kind::new("inbox_leases", "de6869ea", Medium::BACKENDS, check_leases).written_by(write_leases),
        // The values are those of the C library of XXH3 (0.8.1), and no release has computed them.
        Kind::new(
            "inbox_ids_from_text",
            "60832d5c",
            &[Medium::Files],
            check_ids_from_text,
        )
        .last_written_by("60832d5c"),
    ]
}

const fn id(publisher: u64, sequence: u64) -> Id {
    Id { publisher, sequence }
}

/// Offers a message to an inbox, and returns whether its handler has run.
async fn runs(inbox: &Inbox<impl InboxStore>, id: Id) -> Result<bool> {
    let result = timeout(DEADLINE, inbox.once(id, async { Ok(()) })).await??;
    Ok(result.is_some())
}

async fn open_ledger(location: &Location) -> Result<Inbox<DiskLedger>> {
    let ledger = DiskLedger::open(location.disk(), "payments").await?;
    Ok(Inbox::open_exclusive(Plan::for_rate(1_000, 0.01)?, ledger).await?)
}

async fn write_ledger(location: &Location) -> Result {
    let inbox = open_ledger(location).await?;
    for id in IN_LEDGER {
        assert!(runs(&inbox, id).await?);
    }
    Ok(())
}

async fn check_ledger(location: &Location) -> Result {
    let inbox = open_ledger(location).await?;
    assert_eq!(inbox.store().count().await?, 3);

    for id in IN_LEDGER {
        assert!(!runs(&inbox, id).await?, "{id:?} was handled again");
    }
    assert!(runs(&inbox, id(7, 3)).await?);
    Ok(())
}

async fn write_shared(location: &Location) -> Result {
    let store = SharedInboxStore::open(&location.backend, "billing", CENTURY).await?;
    assert_eq!(store.claim(CLAIMED, OWNER, CENTURY).await?, Claim::Acquired);

    let inbox = Inbox::new(store);
    assert!(runs(&inbox, HANDLED).await?);
    let failure = inbox.process::<()>(FAILED, async { Err("not now".into()) });
    assert!(failure.await.is_err());
    Ok(())
}

async fn check_shared(location: &Location) -> Result {
    let store = SharedInboxStore::open(&location.backend, "billing", CENTURY).await?;
    let mut handled = Vec::new();
    store.each(&mut |id| handled.push(id)).await?;
    assert_eq!(handled, [HANDLED]);

    assert_eq!(store.claim(CLAIMED, 1, SECOND).await?, Claim::Busy);
    store.release(CLAIMED, OWNER).await?;

    let inbox = Inbox::new(store);
    for (id, expected) in [
        (HANDLED, false),
        (FAILED, true),
        (CLAIMED, true),
        (CLAIMED, false),
    ] {
        assert_eq!(runs(&inbox, id).await?, expected, "{id:?}");
    }
    Ok(())
}

async fn write_leases(location: &Location) -> Result {
    let store = SharedInboxStore::open(&location.backend, "leases", CENTURY).await?;
    assert_eq!(store.claim(CLAIMED, OWNER, CENTURY).await?, Claim::Acquired);
    Ok(())
}

/// A claim that is stored with its lease still belongs to its owner.
async fn check_leases(location: &Location) -> Result {
    let store = SharedInboxStore::open(&location.backend, "leases", CENTURY).await?;
    assert_eq!(store.claim(CLAIMED, 1, SECOND).await?, Claim::Busy);
    assert_eq!(store.claim(CLAIMED, OWNER, CENTURY).await?, Claim::Acquired);

    store.release(CLAIMED, OWNER).await?;
    assert_eq!(store.claim(CLAIMED, 1, SECOND).await?, Claim::Acquired);
    Ok(())
}

/// Each line has a text, how often it is repeated, and its id. The texts cover each range of lengths that XXH3
/// treats differently.
async fn check_ids_from_text(location: &Location) -> Result {
    for line in location.read_text("text-ids")?.lines() {
        let (text, times, publisher, sequence): (String, usize, u64, u64) = serde_json::from_str(line)?;
        let computed = Id::from_text(&text.repeat(times));
        assert_eq!(computed, id(publisher, sequence), "{times} times {text:?}");
    }
    Ok(())
}
