//! `shutdown_signal`. The test signals its own process, so it has a program to itself.

#![cfg(unix)]

use std::{pin::pin, time::Duration};

use rustix::process::{Signal, getpid, kill_process};
use tokio::time::timeout;

#[tokio::test]
async fn every_future_completes_on_sigterm_or_ctrl_c_and_not_before() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut polled = pin!(backends::shutdown_signal());
        let not_polled = backends::shutdown_signal();
        assert!(timeout(Duration::ZERO, &mut polled).await.is_err());

        kill_process(getpid(), signal).unwrap();
        let both = async { tokio::join!(polled, not_polled) };
        timeout(Duration::from_secs(30), both).await.unwrap();
    }
}
