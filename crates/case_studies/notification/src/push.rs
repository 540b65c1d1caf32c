//! Web push (RFC 8030), encrypted for the browser (RFC 8291) and signed by the sender (RFC 8292). Feature
//! `channels`.

use std::{sync::Arc, time::Duration};

use backends::Result;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use clock::{Clock, WallClock};
use hyper::{
    Request, Uri,
    header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE},
};
use ring::{
    aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey, agree_ephemeral},
    error::Unspecified,
    hkdf::{HKDF_SHA256, KeyType, Salt},
    rand::{SecureRandom, SystemRandom},
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::json;

use super::{
    fetch::{Client, Reply, address, outcome},
    invalid,
    moment::second,
    notice::Priority,
    people::{People, Subscription},
    provider::{BoxFuture, Letter, Outcome, Provider},
    template::{Message, Templates},
};

/// The key by which push services identify the sender. Browsers subscribe to its public half.
pub struct VapidKey {
    pair: EcdsaKeyPair,
}

impl VapidKey {
    /// Creates a key, in PKCS #8. Browsers that subscribed to another key do not get messages that are signed
    /// with it.
    ///
    /// # Errors
    ///
    /// `Invalid` if the system cannot provide random numbers.
    pub fn generate() -> Result<Vec<u8>> {
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
        Ok(key
            .map_err(|_| invalid("make a key", "the system cannot provide random numbers"))?
            .as_ref()
            .to_vec())
    }

    /// Reads a key that [`generate`](Self::generate) returned.
    ///
    /// # Errors
    ///
    /// `Invalid` if it is not such a key.
    pub fn from_pkcs8(bytes: &[u8]) -> Result<Self> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, bytes, &SystemRandom::new());
        Ok(Self {
            pair: pair.map_err(|_| invalid("read a key", "this is not a P-256 key in PKCS #8"))?,
        })
    }

    /// The public half: the `applicationServerKey` with which browsers subscribe.
    #[must_use]
    pub fn public(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(self.pair.public_key())
    }

    /// Signs a token that identifies the sender to the push service at `origin`, and is valid until
    /// `expires`.
    fn sign(&self, origin: &str, contact: &str, expires: i64) -> Result<String, Unspecified> {
        let encode = |json: String| BASE64_URL_SAFE_NO_PAD.encode(json);
        let header = encode(json!({ "typ": "JWT", "alg": "ES256" }).to_string());
        let claims = encode(json!({ "aud": origin, "exp": expires, "sub": contact }).to_string());
        let signed = format!("{header}.{claims}");
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes())?;
        let signature = BASE64_URL_SAFE_NO_PAD.encode(signature);
        Ok(format!("vapid t={signed}.{signature}, k={}", self.public()))
    }
}

backends::impl_debug!(VapidKey { public: public() });

/// Sends messages to browsers, over the push services at which they subscribed.
pub struct Push {
    client: Client,
    key: VapidKey,
    contact: Box<str>,
    services: Vec<Box<str>>,
    people: Arc<People>,
    templates: Arc<Templates>,
}

impl Push {
    /// The push services of the major browsers. `*.` stands for any subdomain.
    pub const SERVICES: &'static [&'static str] = &[
        "https://fcm.googleapis.com",
        "https://*.push.services.mozilla.com",
        "https://*.push.apple.com",
        "https://*.notify.windows.com",
    ];

    /// Signs messages with `key`. Push services can reach the operator at `contact`, like
    /// `mailto:admin@example.com`.
    ///
    /// The addresses come from browsers. Only those at `services` are used, so a forged subscription cannot
    /// make this service send requests to other hosts.
    ///
    /// # Errors
    ///
    /// `Invalid` if encrypted connections cannot be set up.
    pub fn new(
        key: VapidKey,
        contact: &str,
        services: impl IntoIterator<Item = impl Into<Box<str>>>,
        people: Arc<People>,
        templates: Arc<Templates>,
    ) -> Result<Self> {
        let services = services.into_iter().map(Into::into).collect();
        Ok(Self {
            client: Client::new()?,
            key,
            contact: contact.into(),
            services,
            people,
            templates,
        })
    }

    async fn push(&self, letter: &Letter) -> Outcome {
        const HALF_A_DAY: Duration = Duration::from_secs(12 * 3_600);
        /// The longest lifetime that push services accept: four weeks.
        const LONGEST: Duration = Duration::from_secs(2_419_200);

        let Some(subscription) = self.people.profile(letter.to).and_then(|profile| profile.push) else {
            return Outcome::NoAddress;
        };

        let Some((uri, origin)) = allowed(&subscription.endpoint, &self.services) else {
            return Outcome::Refused {
                why: "this push service is not allowed".into(),
            };
        };

        let message = match self.templates.of(letter) {
            Ok(message) => message,
            Err(refused) => return refused,
        };

        let body = write(letter, &message);
        let now = WallClock.now();
        let token = self.key.sign(&origin, &self.contact, second(now + HALF_A_DAY));

        let Ok(body) = encrypt(&subscription, body.as_bytes()) else {
            return Outcome::Gone {
                why: "the keys of the subscription are not valid".into(),
            };
        };

        let Ok(token) = token else {
            return Outcome::Later {
                after: None,
                why: "the system cannot provide random numbers".into(),
            };
        };

        let request = Request::builder()
            .header(CONTENT_TYPE, "application/octet-stream")
            .header(CONTENT_ENCODING, "aes128gcm")
            .header("ttl", letter.expires.since(now).min(LONGEST).as_secs())
            .header("urgency", urgency(letter.priority))
            // Replaces an earlier attempt that the browser has not fetched yet.
            .header("topic", format!("{:x}-{}", letter.id, letter.round))
            .header(AUTHORIZATION, token);

        match self.client.post(&uri, request, body).await {
            Ok(Reply {
                status: status @ (404 | 410),
                ..
            }) => Outcome::Gone {
                why: format!("HTTP {status}: the subscription has expired").into(),
            },
            // The push service of Windows answers so when it is called too often.
            Ok(Reply {
                status: 406,
                after,
                why,
            }) => Outcome::Later { after, why },
            answer => outcome(answer),
        }
    }
}

const fn urgency(priority: Priority) -> &'static str {
    match priority {
        Priority::Critical | Priority::High => "high",
        Priority::Normal => "normal",
        Priority::Low => "low",
    }
}

/// Writes the JSON that the browser gets, and cuts the text to what push services accept: 4,096 bytes,
/// encryption included.
fn write(letter: &Letter, message: &Message) -> String {
    const MOST: usize = 3_900;

    let title = cut(&message.subject, 200);
    let mut length = MOST;
    loop {
        let text = cut(&message.text, length);
        let body = json!({ "id": letter.name(), "title": title, "text": text, "repeat": letter.repeat });

        let body = body.to_string();
        if body.len() <= MOST || length == 0 {
            return body;
        }
        length = length / 4 * 3;
    }
}

/// The longest start of `text` that has at most `most` bytes.
fn cut(text: &str, most: usize) -> &str {
    let end = (0..=most.min(text.len()))
        .rev()
        .find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or_default()]
}

/// The URI and the origin of `endpoint`, if it belongs to one of `services`.
fn allowed(endpoint: &str, services: &[Box<str>]) -> Option<(Uri, String)> {
    let uri = address(endpoint).ok()?;
    let origin = format!("{}://{}", uri.scheme_str()?, uri.authority()?).to_lowercase();

    let has_it = |service: &str| match service.split_once("*.") {
        Some((scheme, domain)) => {
            let host = origin.strip_prefix(scheme);
            host.and_then(|host| host.strip_suffix(domain))
                .is_some_and(|name| name.len() > 1 && name.ends_with('.'))
        }
        None => origin == service,
    };

    services
        .iter()
        .any(|service| has_it(service))
        .then_some((uri, origin))
}

fn encrypt(to: &Subscription, text: &[u8]) -> Result<Vec<u8>, Unspecified> {
    let decode = |key: &str| {
        BASE64_URL_SAFE_NO_PAD
            .decode(key.trim_end_matches('='))
            .map_err(|_| Unspecified)
    };

    let browser = decode(&to.p256dh)?;
    let auth = decode(&to.auth)?;
    let random = SystemRandom::new();
    let mut salt = [0; 16];
    random.fill(&mut salt)?;

    let own = EphemeralPrivateKey::generate(&ECDH_P256, &random)?;
    let public = own.compute_public_key()?;
    agree_ephemeral(own, &UnparsedPublicKey::new(&ECDH_P256, &browser), |secret| {
        seal(secret, &browser, public.as_ref(), &auth, salt, text)
    })?
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn derive<const N: usize>(salt: &[u8], secret: &[u8], info: &[&[u8]]) -> Result<[u8; N], Unspecified> {
    let mut key = [0; N];
    Salt::new(HKDF_SHA256, salt)
        .extract(secret)
        .expand(info, Length(N))?
        .fill(&mut key)?;
    Ok(key)
}

/// Encrypts one record of RFC 8188 with the keys of RFC 8291.
fn seal(
    secret: &[u8],
    browser: &[u8],
    own: &[u8],
    auth: &[u8],
    salt: [u8; 16],
    text: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    const RECORD: u32 = 4_096;
    /// Marks the last record.
    const END: u8 = 2;

    let shared: [u8; 32] = derive(auth, secret, &[b"WebPush: info\0", browser, own])?;
    let key: [u8; 16] = derive(&salt, &shared, &[b"Content-Encoding: aes128gcm\0"])?;
    let nonce: [u8; 12] = derive(&salt, &shared, &[b"Content-Encoding: nonce\0"])?;
    let mut sealed = [text, &[END]].concat();
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key)?);
    key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)?;

    let length = u8::try_from(own.len()).map_err(|_| Unspecified)?;
    Ok([&salt, &RECORD.to_be_bytes()[..], &[length], own, &sealed].concat())
}

impl Provider for Push {
    fn name(&self) -> &str {
        "web push"
    }

    fn send<'a>(&'a self, letter: &'a Letter) -> BoxFuture<'a, Outcome> {
        Box::pin(self.push(letter))
    }
}

backends::impl_debug!(Push { services });

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 8291, appendix A.
    #[test]
    fn a_message_is_encrypted_as_in_the_example_of_the_standard() {
        let bytes = |text: &str| BASE64_URL_SAFE_NO_PAD.decode(text).unwrap();
        let sealed = seal(
            &bytes("kyrL1jIIOHEzg3sM2ZWRHDRB62YACZhhSlknJ672kSs"),
            &bytes("BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4"),
            &bytes("BP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A8"),
            &bytes("BTBZMqHH6r4Tts7J_aSIgg"),
            bytes("DGv6ra1nlYgDCS1FRnbzlw").try_into().unwrap(),
            b"When I grow up, I want to be a watermelon",
        );

        let expected = "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6Tlz\
                        AC8wEqKK6PBru3jl7A_yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN";
        assert_eq!(BASE64_URL_SAFE_NO_PAD.encode(sealed.unwrap()), expected);
    }

    #[test]
    fn only_push_services_are_written_to() {
        let services: Vec<Box<str>> = Push::SERVICES.iter().map(|service| (*service).into()).collect();
        let check = |endpoint| allowed(endpoint, &services).is_some();
        assert!(
            check("https://fcm.googleapis.com/fcm/send/x")
                && check("https://updates.push.services.mozilla.com/x")
        );

        for other in [
            "https://example.com/fcm.googleapis.com",
            "https://fcm.googleapis.com.example.com/",
            "https://evilpush.services.mozilla.com/",
            "https://push.services.mozilla.com/",
            "http://fcm.googleapis.com/",
            "https://fcm.googleapis.com:8443/",
            "https://fcm.googleapis.com@example.com/",
        ] {
            assert!(!check(other), "{other}");
        }
    }
}
