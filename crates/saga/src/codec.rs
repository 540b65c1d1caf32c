//! The encoding of numbers and strings in records: LEB128, and a length before each field of variable size.

/// The bit of a LEB128 byte that says that more bytes follow.
const CONTINUATION_BIT: u8 = 0x80;

/// Appends a number in LEB128: seven bits a byte, the lowest first.
pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= u64::from(CONTINUATION_BIT) {
        out.push(number as u8 | CONTINUATION_BIT);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads the fields of a record in order. Its methods return `None` if the record is too short.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    unread: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(record: &'a [u8]) -> Self {
        Self { unread: record }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// Takes all bytes that are left.
    #[cfg(feature = "kafka")]
    pub(crate) fn take_remaining(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.unread)
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.unread.split_first()?;
        self.unread = rest;
        Some(*first)
    }

    pub(crate) fn number(&mut self) -> Option<u64> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & !CONTINUATION_BIT);
            // The tenth byte has room for only one more bit.
            if shift == 63 && bits > 1 {
                return None;
            }

            number |= bits << shift;
            if byte & CONTINUATION_BIT == 0 {
                return Some(number);
            }
        }

        None
    }

    /// A number that is an index or a count.
    pub(crate) fn index(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok()
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        let (bytes, rest) = self.unread.split_at_checked(length)?;
        self.unread = rest;
        Some(bytes)
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }
}

#[test]
fn numbers_round_trip_and_truncated_fields_are_rejected() {
    for number in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX - 1, u64::MAX] {
        let mut bytes = Vec::new();
        put_number(&mut bytes, number);
        assert_eq!(Reader::new(&bytes).number(), Some(number));
        assert_eq!(Reader::new(&bytes[..bytes.len() - 1]).number(), None);
    }

    // A number with more than 64 bits, and a field that announces 5 bytes but has one.
    assert_eq!(Reader::new(&[0xff; 10]).number(), None);
    assert_eq!(Reader::new(&[5, b'a']).bytes(), None);
}
