//! A log on disk that another program has changed.

use backends::{Disk, ErrorKind};
use saga::{DiskLog, SagaId, SagaLog as _, backend::Lease};
use testkit::Scratch;

#[tokio::test]
async fn a_saga_in_an_unknown_phase_does_not_count_as_ended() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let log = DiskLog::open(disk.clone(), "orders").await.unwrap();
    let saga = SagaId::from("one");

    assert!(
        log.begin(
            &saga,
            &Lease {
                owner: "me".into(),
                until: 1
            },
            b"record",
            1
        )
        .await
        .unwrap()
    );

    disk.write("damage", |connection| {
        connection.execute("UPDATE saga_heads SET phase = 7", [])
    })
    .await
    .unwrap();

    assert_eq!(log.load(&saga).await.unwrap_err().kind(), ErrorKind::Corrupt);
}
