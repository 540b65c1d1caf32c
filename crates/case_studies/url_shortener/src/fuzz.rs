//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use crate::{Referrer, relay};

/// A batch of clicks from the bus is refused, or its totals match and it is passed on unchanged.
pub fn clicks(bytes: &[u8]) {
    let Some(mut batch) = relay::decode(bytes) else {
        return;
    };

    let counted: u64 = batch.clicks.iter().map(|(_, count)| count).sum();
    assert_eq!(counted + batch.dropped, batch.offered);

    let encoded = relay::encode(&batch);
    assert!(encoded.len() <= bytes.len());

    // The only change: a referrer with a control character counts among the other referrers.
    for (click, _) in &mut batch.clicks {
        if click.referrer.as_str().contains(char::is_control) {
            click.referrer = Referrer::from_stored("*".to_owned());
        }
    }
    assert_eq!(relay::decode(encoded.as_bytes()), Some(batch));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_batch_of_clicks_is_refused_or_passed_on_unchanged() {
        let samples = [
            "clicks1 1 0 0 0 0",
            "clicks1 18446744073709551615 7 1 6 3\nan-alias 490000 1 news.example\nan-alias 0 2 ",
            "clicks1 2 9007199254740991 0 9007199254740991 0\ncode 4294967295 9007199254740991 a b\tc",
        ];

        assert!(
            samples
                .iter()
                .all(|sample| relay::decode(sample.as_bytes()).is_some())
        );
        testkit::check_mutations(&samples, clicks);
    }
}
