//! The secret of a login, as its cookie has it: `login1.FINGERPRINT.REALM.ID.BEGAN.SIGNATURE`, in hexadecimal.
//!
//! The token is the key of the signature. So the cookie does not reveal it, and is worthless once it is removed.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

const FORMAT: &str = "login1";

/// What a cookie claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    /// Says which token has signed it.
    pub(crate) fingerprint: u64,
    /// Says where its logout would be stored.
    pub(crate) realm: u128,
    pub(crate) id: u128,
    /// In seconds since 1970.
    pub(crate) began: u64,
}

/// A cookie whose signature is not checked yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cookie {
    pub(crate) claim: Claim,
    signature: u128,
}

impl Claim {
    /// The value of the cookie.
    pub(crate) fn sign(&self, token: &str) -> String {
        let text = self.text();
        let signature = u128::from_be_bytes(first_bytes(mac(token, &text)));
        format!("{text}.{signature:032x}")
    }

    fn text(&self) -> String {
        let Self {
            fingerprint,
            realm,
            id,
            began,
        } = self;
        format!("{FORMAT}.{fingerprint:x}.{realm:x}.{id:x}.{began:x}")
    }
}

impl Cookie {
    /// `None` for anything but a login, such as a bare token.
    pub(crate) fn parse(value: &str) -> Option<Self> {
        let mut parts = value.strip_prefix(FORMAT)?.strip_prefix('.')?.split('.');
        let mut number = || u128::from_str_radix(parts.next()?, 16).ok();

        let claim = Claim {
            fingerprint: number()?.try_into().ok()?,
            realm: number()?,
            id: number()?,
            began: number()?.try_into().ok()?,
        };
        let signature = number()?;
        parts.next().is_none().then_some(Self { claim, signature })
    }

    /// Compares in constant time.
    pub(crate) fn is_signed_by(&self, token: &str) -> bool {
        let expected = mac(token, &self.claim.text());
        expected
            .verify_truncated_left(&self.signature.to_be_bytes())
            .is_ok()
    }
}

/// Identifies a token without revealing it.
pub(crate) fn fingerprint(token: &str) -> u64 {
    u64::from_be_bytes(first_bytes(mac(token, "fingerprint")))
}

#[expect(clippy::unwrap_used, reason = "HMAC takes a key of any length")]
fn mac(token: &str, text: &str) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(token.as_bytes())
        .unwrap()
        .chain_update(text)
}

/// `N` is at most 32.
fn first_bytes<const N: usize>(mac: Hmac<Sha256>) -> [u8; N] {
    let bytes = mac.finalize().into_bytes();
    std::array::from_fn(|index| bytes[index])
}

#[test]
fn a_cookie_holds_only_unchanged_and_for_its_token() {
    const TOKEN: &str = "0123456789abcdef";
    let claim = Claim {
        fingerprint: fingerprint(TOKEN),
        realm: 0xa,
        id: 0xb,
        began: 0xc,
    };
    let holds = |value: &str, token| Cookie::parse(value).is_some_and(|cookie| cookie.is_signed_by(token));

    // Browsers keep their cookies across an upgrade, so this value never changes.
    let value = claim.sign(TOKEN);
    assert_eq!(
        value,
        "login1.153dcb6193b33ae4.a.b.c.f60e64e886cdf163537b0d4628a77afa"
    );
    assert!(holds(&value, TOKEN) && !holds(&value, "0123456789abcdeg"));

    for changed in [".d.b.c.", ".a.d.c.", ".a.b.d.", ".a.b.", ".a.b.c.c."] {
        assert!(!holds(&value.replace(".a.b.c.", changed), TOKEN), "{changed}");
    }
}
