//! Encrypts the address in a link, since links end up in the logs of proxies.
//!
//! The sealed form is a nonce and the output of ChaCha20-Poly1305, in base64url. The nonce is an HMAC of the
//! address, so two different addresses never share one, and making a link needs no random numbers.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
};

pub(super) fn seal(secret: &hmac::Key, address: &str) -> Option<String> {
    let tag = hmac::sign(secret, format!("address {address}").as_bytes());
    let nonce: [u8; NONCE_LEN] = *tag.as_ref().first_chunk()?;

    let mut encrypted = address.as_bytes().to_vec();
    cipher(secret)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut encrypted)
        .ok()?;
    Some(BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &encrypted].concat()))
}

/// `None` if `sealed` was changed, or made with another secret.
pub(super) fn open(secret: &hmac::Key, sealed: &str) -> Option<String> {
    let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(sealed).ok()?;
    let (nonce, encrypted) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;

    let address = cipher(secret)?
        .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), encrypted)
        .ok()?;
    String::from_utf8(address.to_vec()).ok()
}

fn cipher(secret: &hmac::Key) -> Option<LessSafeKey> {
    // Nothing else that is signed with the secret begins like this, so no link reveals a part of the key.
    let key = hmac::sign(secret, b"key for addresses");
    UnboundKey::new(&CHACHA20_POLY1305, key.as_ref())
        .ok()
        .map(LessSafeKey::new)
}
