//! The encoding of numbers and strings in records: LEB128, and a length before each field of variable size.

/// Appends a number in LEB128: seven bits a byte, the lowest first. The high bit says that more follow.
pub(crate) fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The unread rest of a record. Its methods return `None` if the record is too short.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    pub(crate) fn number(&mut self) -> Option<u64> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            // The tenth byte has room for only one more bit.
            if shift == 63 && bits > 1 {
                return None;
            }

            number |= bits << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }

        None
    }

    /// The index of a step.
    pub(crate) fn step(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok()
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }
}

#[test]
fn numbers_come_back_and_what_is_cut_off_does_not() {
    for number in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX - 1, u64::MAX] {
        let mut bytes = Vec::new();
        put(&mut bytes, number);
        assert_eq!(Reader(&bytes).number(), Some(number));
        assert_eq!(Reader(&bytes[..bytes.len() - 1]).number(), None);
    }

    assert_eq!(Reader(&[0xff; 10]).number(), None);
    assert_eq!(Reader(&[5, b'a']).bytes(), None);
}
