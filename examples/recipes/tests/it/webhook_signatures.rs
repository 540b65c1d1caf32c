//! `send_webhooks` and `dedupe_webhooks` agree with each other, and with Standard Webhooks.

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use ring::hmac;
use testkit::{Binary, Failed, HttpClient};

use crate::process::Process;

/// The secret and the body of the test vector of Standard Webhooks.
const SECRET: &str = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const BODY: &str = r#"{"test": 2432232314}"#;

#[test]
fn the_receiver_accepts_a_webhook_of_the_sender() {
    let (receiver, address) = start_receiver();
    let arguments = format!("memory: http://{address}/webhooks");
    let _sender = start(env!("CARGO_BIN_EXE_send_webhooks"), &arguments);

    receiver.wait_for("credited order-7-paid");
}

#[test]
fn the_receiver_handles_only_recent_webhooks_with_a_valid_signature_and_each_once() -> Result<(), Failed> {
    let published = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
    assert_eq!(sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330), published);

    let (receiver, address) = start_receiver();
    let now = Timestamp::now().as_second();

    for (id, timestamp, signature, body, status) in [
        ("unsigned", now, String::new(), BODY, 401),
        ("other-id", now, sign("valid", now), BODY, 401),
        ("other-body", now, sign("other-body", now), "{}", 401),
        ("other-time", now, sign("other-time", now - 1), BODY, 401),
        ("old", now - 600, sign("old", now - 600), BODY, 401),
        ("early", now + 600, sign("early", now + 600), BODY, 401),
        ("valid", now, sign("valid", now), BODY, 200),
        ("valid", now + 1, sign("valid", now + 1), BODY, 200),
        (
            "rotated",
            now,
            format!("{published} {}", sign("rotated", now)),
            BODY,
            200,
        ),
    ] {
        let headers: [&str; 3] = [
            &format!("webhook-id: {id}"),
            &format!("webhook-timestamp: {timestamp}"),
            &format!("webhook-signature: {signature}"),
        ];
        let response =
            HttpClient::connect(address.parse()?)?.request_with("POST /webhooks", &headers, body)?;
        assert_eq!(response.status, status, "{id}");
    }

    assert_eq!(receiver.lines()[1..], ["credited valid", "credited rotated"]);
    Ok(())
}

fn sign(id: &str, timestamp: i64) -> String {
    let key = hmac::Key::new(
        hmac::HMAC_SHA256,
        &BASE64_STANDARD.decode(SECRET).expect("base64"),
    );
    let signature = hmac::sign(&key, format!("{id}.{timestamp}.{BODY}").as_bytes());
    format!("v1,{}", BASE64_STANDARD.encode(signature))
}

/// Returns the receiver and its address.
fn start_receiver() -> (Process, String) {
    let receiver = start(env!("CARGO_BIN_EXE_dedupe_webhooks"), "memory: 127.0.0.1:0");
    let address = receiver.wait_for("receiving at http://").replace("/webhooks", "");
    (receiver, address)
}

fn start(program: &'static str, arguments: &str) -> Process {
    let mut command = Binary::new(program).command(arguments);
    command.env("WEBHOOK_SECRET", format!("whsec_{SECRET}"));
    Process::spawn(command)
}
