//! A directory has one set of data for each service, so it must not be opened under two names.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::time::Duration;

use backends::{Backend, ErrorKind};
use testkit::Scratch;
use tokio::time::timeout;

/// Opens all three services under `name`, and returns the kind of each one's error.
async fn open_all(backend: &Backend, name: &str) -> [Option<ErrorKind>; 3] {
    let errors = async {
        [
            url_shortener::open(backend, name).await.err(),
            leaderboard::open(backend, name).await.err(),
            notification::open(backend, name).await.err(),
        ]
    };

    let errors = timeout(Duration::from_secs(60), errors).await.unwrap();
    errors.map(|error| error.map(|error| error.kind()))
}

#[tokio::test]
async fn a_directory_refuses_a_second_name() {
    let scratch = Scratch::new().unwrap();
    let backend = Backend::open(scratch.path().to_str().unwrap()).await.unwrap();

    assert_eq!(open_all(&backend, "shop").await, [None; 3]);
    assert_eq!(open_all(&backend, "intranet").await, [Some(ErrorKind::Config); 3]);
    url_shortener::open(&backend, "shop").await.unwrap();
}

#[tokio::test]
async fn each_service_in_a_directory_can_have_its_own_name() {
    let scratch = Scratch::new().unwrap();
    let backend = Backend::open(scratch.path().to_str().unwrap()).await.unwrap();

    url_shortener::open(&backend, "links").await.unwrap();
    leaderboard::open(&backend, "boards").await.unwrap();
    notification::open(&backend, "mails").await.unwrap();
}

#[tokio::test]
async fn memory_takes_any_number_of_names() {
    let backend = Backend::open("memory:").await.unwrap();

    assert_eq!(open_all(&backend, "shop").await, [None; 3]);
    assert_eq!(open_all(&backend, "intranet").await, [None; 3]);
}
