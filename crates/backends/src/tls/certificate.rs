//! The fields of an X.509 certificate (RFC 5280, section 4.1). rustls reads neither version 1 nor a common
//! name, and the commands in the manuals of servers make certificates with both.
//!
//! `x509_cert::Certificate` does not keep the bytes that were signed. It also refuses a whole certificate over
//! a date before 1970 or an extension that is named by a UUID, both of which OpenSSL accepts. So the fields
//! are decoded one by one, and only those that are needed.

use std::time::Duration;

use x509_cert::{
    der::{
        self, Decode, Reader, SliceReader, Tag, TagNumber, Tagged,
        asn1::{AnyRef, BitStringRef},
        oid::db::{rfc4519::COMMON_NAME, rfc5280::ID_CE_SUBJECT_ALT_NAME},
    },
    name::Name,
    time::Time,
};

const VERSION: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(0),
};
const EXTENSIONS: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(3),
};

/// A certificate, as slices of its encoding. The issuer and the algorithms are without their tag and length,
/// as in rustls.
pub(crate) struct Certificate<'a> {
    /// The bytes that the issuer has signed.
    pub(super) signed: &'a [u8],
    pub(super) signature_algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
    pub(super) is_version_1: bool,
    pub(super) issuer: &'a [u8],
    validity: AnyRef<'a>,
    subject: AnyRef<'a>,
    /// The whole element `subjectPublicKeyInfo`.
    pub(super) key_info: &'a [u8],
    pub(super) key: PublicKey<'a>,
    pub(super) has_alternative_names: bool,
}

pub(super) struct PublicKey<'a> {
    pub(super) algorithm: &'a [u8],
    pub(super) bytes: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> der::Result<Self> {
        let mut parts = SliceReader::new(content(AnyRef::from_der(der)?)?)?;
        let signed = parts.tlv_bytes()?;
        let signature_algorithm = content(parts.decode()?)?;
        let signature = whole_bytes(parts.decode()?)?;

        // A certificate of version 1 has no version field, and starts with the serial number.
        let mut fields = SliceReader::new(content(AnyRef::from_der(signed)?)?)?;
        let is_version_1 = AnyRef::decode(&mut fields)?.tag() != VERSION;
        if !is_version_1 {
            let _serial_number = fields.tlv_bytes()?;
        }

        // The signed part repeats the algorithm of the signature, and the two have to agree.
        if content(fields.decode()?)? != signature_algorithm {
            return Err(Tag::Sequence.value_error().into());
        }

        let issuer = content(fields.decode()?)?;
        let validity = fields.decode()?;
        let subject = fields.decode()?;
        let key_info = fields.tlv_bytes()?;

        Ok(Self {
            signed,
            signature_algorithm,
            signature,
            is_version_1,
            issuer,
            validity,
            subject,
            key_info,
            key: PublicKey::parse(content(AnyRef::from_der(key_info)?)?)?,
            has_alternative_names: has_alternative_names(fields)?,
        })
    }

    /// Returns `None` for a later version, which rustls can parse itself.
    pub(super) fn parse_version_1(der: &'a [u8]) -> Option<Self> {
        Self::parse(der)
            .ok()
            .filter(|certificate| certificate.is_version_1)
    }

    /// The first and the last second in which it is valid, since 1970.
    pub(super) fn validity(&self) -> der::Result<(Duration, Duration)> {
        self.validity
            .sequence(|times| Ok((unix_time(times.decode()?)?, unix_time(times.decode()?)?)))
    }

    pub(super) fn common_name(&self) -> Option<String> {
        // `Name::common_name` refuses an `IA5String`, and a `*` or `_` in a `PrintableString`.
        let subject: Name = self.subject.decode_as().ok()?;
        let attribute = subject.iter().find(|attribute| attribute.oid == COMMON_NAME)?;
        String::from_utf8(attribute.value.value().to_vec()).ok()
    }

    /// The object identifier of the algorithm of the signature.
    #[cfg(feature = "postgres-tls")]
    pub(crate) fn signature_oid(&self) -> Option<der::oid::ObjectIdentifier> {
        SliceReader::new(self.signature_algorithm).ok()?.decode().ok()
    }
}

impl<'a> PublicKey<'a> {
    /// Parses the content of `subjectPublicKeyInfo`.
    pub(super) fn parse(key_info: &'a [u8]) -> der::Result<Self> {
        let mut fields = SliceReader::new(key_info)?;
        Ok(Self {
            algorithm: content(fields.decode()?)?,
            bytes: whole_bytes(fields.decode()?)?,
        })
    }
}

/// A sequence without its tag and length.
fn content(sequence: AnyRef<'_>) -> der::Result<&[u8]> {
    sequence.tag().assert_eq(Tag::Sequence)?;
    Ok(sequence.value())
}

fn whole_bytes(bits: BitStringRef<'_>) -> der::Result<&[u8]> {
    bits.as_bytes().ok_or_else(|| Tag::BitString.value_error().into())
}

/// Looks for the extension `subjectAltName` in the fields that follow the public key.
fn has_alternative_names(mut fields: SliceReader<'_>) -> der::Result<bool> {
    while !fields.is_finished() {
        let field = AnyRef::decode(&mut fields)?;
        if field.tag() == EXTENSIONS {
            let extensions = Vec::<Vec<AnyRef<'_>>>::from_der(field.value())?;
            let mut names = extensions.iter().filter_map(|extension| extension.first());
            return Ok(names.any(|name| name.value() == ID_CE_SUBJECT_ALT_NAME.as_bytes()));
        }
    }
    Ok(false)
}

/// Counts every time before 1970 as zero. Go writes the year 1 if a certificate has no start.
fn unix_time(time: AnyRef<'_>) -> der::Result<Duration> {
    match (time.tag(), time.value()) {
        // A year of two digits is between 1950 and 2049.
        (Tag::UtcTime, [b'5' | b'6', ..]) => Ok(Duration::ZERO),
        (Tag::GeneralizedTime, digits) if digits < b"1970".as_slice() => Ok(Duration::ZERO),
        (Tag::UtcTime, _) => Ok(Time::UtcTime(time.decode_as()?).to_unix_duration()),
        _ => Ok(Time::GeneralTime(time.decode_as()?).to_unix_duration()),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, DnType, DnValue, KeyPair, date_time_ymd};

    use super::*;

    fn encode(params: &CertificateParams) -> Vec<u8> {
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        certificate.der().to_vec()
    }

    fn validity_in_seconds(certificate: &Certificate<'_>) -> (u64, u64) {
        let (not_before, not_after) = certificate.validity().unwrap();
        (not_before.as_secs(), not_after.as_secs())
    }

    #[test]
    fn fields_are_read_and_no_damage_panics() {
        let mut params = CertificateParams::new(["db.example".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "db");
        params.not_before = date_time_ymd(2024, 2, 29);
        params.not_after = date_time_ymd(2100, 3, 1);
        let der = encode(&params);

        let certificate = Certificate::parse(&der).unwrap();
        assert_eq!(validity_in_seconds(&certificate), (1_709_164_800, 4_107_542_400));
        assert_eq!(certificate.common_name().unwrap(), "db");
        assert!(certificate.has_alternative_names && !certificate.is_version_1);

        // Every truncated certificate is refused. One with a changed byte may parse, but reading it must not
        // panic.
        for index in 0..der.len() {
            assert!(Certificate::parse(&der[..index]).is_err());

            for byte in [0, b'9', 0x80, 0xff] {
                let mut damaged = der.clone();
                damaged[index] = byte;

                if let Ok(damaged) = Certificate::parse(&damaged) {
                    let _ = (damaged.validity(), damaged.common_name());
                }
            }
        }
    }

    #[test]
    fn unusual_fields_that_openssl_accepts_are_read() {
        let mut params = CertificateParams::new([]).unwrap();
        let name = DnValue::Ia5String("*.my_db".try_into().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(vec![0xff; 32].into());
        params.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 25, u64::MAX], vec![5, 0])];
        params.not_after = date_time_ymd(1970, 1, 2);

        for year in [1, 1949, 1950, 1969, 1970] {
            params.not_before = date_time_ymd(year, 1, 1);
            let der = encode(&params);

            let certificate = Certificate::parse(&der).unwrap();
            assert_eq!(validity_in_seconds(&certificate), (0, 86_400), "{year}");
            assert_eq!(certificate.common_name().unwrap(), "*.my_db");
            assert!(!certificate.has_alternative_names);
        }
    }
}
