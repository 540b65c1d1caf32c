//! Converts between the number of an account or an order, and its key in the event store: its decimal digits.

use cqrs::EventError;

/// Replaces `text` by the digits of `number`. The formatter of the standard library would take longer than
/// the command that is measured.
pub(crate) fn write(text: &mut String, mut number: u64) {
    let mut digits = [0_u8; 20];
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }

    text.clear();
    text.extend(digits[at..].iter().map(|digit| char::from(*digit)));
}

/// Parses a number.
pub(crate) fn read(text: &str) -> Result<u64, EventError> {
    text.parse()
        .map_err(|_| EventError::new(format_args!("{text:?} is not a number")))
}

#[test]
fn numbers_come_back() {
    let mut text = "x".to_owned();
    for number in [0, 7, 10, 1_234_567, u64::MAX] {
        write(&mut text, number);
        assert_eq!(
            (text.as_str(), read(&text)),
            (number.to_string().as_str(), Ok(number))
        );
    }
}
