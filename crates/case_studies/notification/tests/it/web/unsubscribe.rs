//! The link to unsubscribe in a mail to an address that its recipient has left since.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use notification::{Channel::Email, State};
use serde_json::json;

use super::{Service, sends, serve};

impl Service {
    /// Gives Ada this address, and returns the link in her mails.
    async fn move_ada(&self, email: &str) -> String {
        assert_eq!(
            self.json("PATCH", "/people/ada", &json!({ "email": email }))
                .await
                .0,
            200
        );

        let recipients = self.center.recipients();
        self.links
            .unsubscribe(recipients, recipients.find("ada").unwrap(), 0, Email)
    }

    async fn is_mail_sent(&self, to: &str, category: &str) -> bool {
        let mail = json!({ "to": to, "text": "Hi", "category": category, "channels": ["email"] });
        let id = self.json("POST", "/notifications", &mail).await.1["id"]
            .as_u64()
            .unwrap();
        self.advance(0).await;

        let status = self.center.queue().status(id).await.unwrap().unwrap();
        status.states[Email as usize] == State::Sent
    }
}

#[tokio::test]
async fn the_link_in_a_mail_to_a_former_address_stops_mail_to_that_address() {
    let service = serve(sends()).await;
    let link = service.move_ada("Old@example.com").await;
    service.move_ada("between@example.com").await;
    service.move_ada("new@example.com").await;

    let (status, page) = service.request("GET", &link, "", "").await;
    assert!(
        status == 200 && page.contains("Old@example.com") && !page.contains("new@"),
        "{page}"
    );
    assert!(service.is_mail_sent("old@example.com", "news").await);

    assert_eq!(service.request("POST", &link, "", "").await.0, 200);
    for (to, category, is_sent) in [
        ("old@example.com", "news", false),
        ("ada", "news", false),
        ("old@example.com", "security", true),
        ("between@example.com", "news", true),
    ] {
        assert_eq!(
            service.is_mail_sent(to, category).await,
            is_sent,
            "{to} {category}"
        );
    }

    // Ada's choice at her new address is not that of the old one.
    service
        .request("DELETE", "/people/ada/opt-outs/news/email", "", "")
        .await;
    assert!(service.is_mail_sent("ada", "news").await);
    assert!(!service.is_mail_sent("old@example.com", "news").await);
}

#[tokio::test]
async fn a_link_hides_its_address_and_works_if_that_part_is_cut_off() {
    let service = serve(sends()).await;
    let link = service.move_ada("old@example.com").await;
    service.move_ada("new@example.com").await;

    let (_, sealed) = link.split_once("via=").unwrap();
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(sealed).unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains("example"));

    for cut in 1..=sealed.len() {
        assert_eq!(
            service.request("POST", &link[..link.len() - cut], "", "").await.0,
            200
        );
    }
    assert!(!service.is_mail_sent("ada", "news").await);
    assert!(service.is_mail_sent("old@example.com", "news").await);
}
