//! QR codes as SVG and PNG.

use qrcode::{Color, QrCode, render::svg, types::QrError};

/// The light border of a code, in modules.
const BORDER: usize = 4;

/// A QR code that scales to any size.
pub(super) fn svg(text: &str) -> Result<String, QrError> {
    let code = QrCode::new(text)?;
    let drawn = code
        .render::<svg::Color<'_>>()
        .quiet_zone(true)
        .module_dimensions(8, 8)
        .build();
    Ok(drawn)
}

/// A QR code as an image of at most `size` pixels in width, and at least one pixel for each module.
pub(super) fn png(text: &str, size: usize) -> Result<Vec<u8>, QrError> {
    let code = QrCode::new(text)?;
    let modules = code.width();
    let colors = code.to_colors();
    let scale = (size / (modules + 2 * BORDER)).max(1);
    let width = scale * (modules + 2 * BORDER);

    let is_dark = |x: usize, y: usize| {
        let module = |at: usize| (at / scale).checked_sub(BORDER).filter(|at| *at < modules);
        module(x)
            .zip(module(y))
            .is_some_and(|(x, y)| colors[y * modules + x] == Color::Dark)
    };

    let rows = (0..width).map(|y| {
        let bytes = (0..width)
            .step_by(8)
            .map(|x| (x..x + 8).fold(0, |byte, x| (byte << 1) | u8::from(x >= width || !is_dark(x, y))));
        // Each row begins with the number of its filter.
        [0].into_iter().chain(bytes).collect::<Vec<u8>>()
    });
    Ok(image(width as u32, &rows.flatten().collect::<Vec<u8>>()))
}

/// A square PNG image with one bit for each pixel (W3C, Portable Network Graphics). Its data is not
/// compressed: it has a few kilobytes.
fn image(width: u32, rows: &[u8]) -> Vec<u8> {
    let mut header = [width.to_be_bytes(), width.to_be_bytes()].concat();
    // One bit, grey; the only compression, filters and order.
    header.extend([1, 0, 0, 0, 0]);

    // A zlib stream of stored blocks (RFC 1950 and 1951).
    let mut data = vec![0x78, 0x01];
    let mut blocks = rows.chunks(0xffff).peekable();
    while let Some(block) = blocks.next() {
        let length = block.len() as u16;
        data.push(u8::from(blocks.peek().is_none()));
        data.extend([length.to_le_bytes(), (!length).to_le_bytes()].concat());
        data.extend(block);
    }

    data.extend(adler32(rows).to_be_bytes());
    let mut file = b"\x89PNG\r\n\x1a\n".to_vec();
    for (kind, content) in [(b"IHDR", &header), (b"IDAT", &data), (b"IEND", &Vec::new())] {
        let chunk = [&kind[..], content].concat();
        file.extend((content.len() as u32).to_be_bytes());
        file.extend(&chunk);
        file.extend(crc32(&chunk).to_be_bytes());
    }

    file
}

fn adler32(bytes: &[u8]) -> u32 {
    let mut a = 1;
    let mut b = 0;
    for byte in bytes {
        a = (a + u32::from(*byte)) % 65_521;
        b = (b + a) % 65_521;
    }

    (b << 16) | a
}

fn crc32(bytes: &[u8]) -> u32 {
    let step = |sum: u32| {
        if sum & 1 == 0 {
            sum >> 1
        } else {
            (sum >> 1) ^ 0xedb8_8320
        }
    };

    !bytes.iter().fold(u32::MAX, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| step(sum))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_are_those_of_the_standards() {
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
        assert_eq!(adler32(b"Wikipedia"), 0x11e6_0398);
    }

    #[test]
    fn an_image_has_whole_modules_and_a_border() {
        let image = png("https://sho.rt/abcdefg", 300).unwrap();
        let width = u32::from_be_bytes(image[16..20].try_into().unwrap());
        let modules = QrCode::new("https://sho.rt/abcdefg").unwrap().width() as u32 + 8;
        assert_eq!(width, 300 / modules * modules);
        assert!(svg("https://sho.rt/abcdefg").unwrap().contains("<svg"));
    }
}
