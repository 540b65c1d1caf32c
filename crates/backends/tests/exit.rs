//! A process may exit while the threads of Kafka's driver are running. This test needs a process of its own,
//! because the first use of OpenSSL decides whether it is torn down at exit.

#![expect(unsafe_code, reason = "the standard library has no exit handlers")]

use std::{ffi::c_int, net::TcpListener};

use backends::{Config, Kafka};

// SAFETY: this is the signature in the C standard.
unsafe extern "C" {
    safe fn atexit(handler: extern "C" fn()) -> c_int;
}

/// Does what a new thread of the driver does first. A failure aborts the process.
extern "C" fn draw_random_bytes() {
    assert!(openssl::rand::rand_bytes(&mut [0; 4]).is_ok());
}

#[tokio::test]
async fn the_driver_can_use_openssl_while_the_process_exits() {
    // Handlers run in reverse order, so this one would run after that of OpenSSL.
    assert_eq!(atexit(draw_random_bytes), 0);

    let broker = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = Config::parse(&format!("kafka://{}", broker.local_addr().unwrap())).unwrap();
    Kafka::connect_later(&config).unwrap();
}
