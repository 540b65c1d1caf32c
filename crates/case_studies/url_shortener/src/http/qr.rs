//! QR codes as SVG and PNG. A *module* is one of the small squares of a code.

use std::error::Error;

use png::{BitDepth, ColorType, Encoder};
use qrcode::{Color, QrCode, render::svg, types::QrError};

/// The light border of a code, in modules.
const BORDER: usize = 4;

/// A QR code that scales to any size.
pub(super) fn svg(text: &str) -> Result<String, QrError> {
    let code = QrCode::new(text)?;
    Ok(code
        .render::<svg::Color<'_>>()
        .quiet_zone(true)
        .module_dimensions(8, 8)
        .build())
}

/// A QR code as an image of at most `max_width` pixels, and at least one pixel for each module.
pub(super) fn png(text: &str, max_width: usize) -> Result<Vec<u8>, Box<dyn Error>> {
    let code = QrCode::new(text)?;
    let modules = code.width() + 2 * BORDER;
    let scale = (max_width / modules).max(1);
    let width = u32::try_from(scale * modules)?;

    let mut pixels = Vec::new();
    for y in 0..modules {
        pixels.extend(pixel_row(&code, y, scale).repeat(scale));
    }

    let mut file = Vec::new();
    let mut encoder = Encoder::new(&mut file, width, width);
    encoder.set_color(ColorType::Grayscale);
    encoder.set_depth(BitDepth::One);

    let mut writer = encoder.write_header()?;
    writer.write_image_data(&pixels)?;
    writer.finish()?;
    Ok(file)
}

/// A row of pixels through row `y` of the modules, counting the border. Each pixel is a bit, and 1 is white.
fn pixel_row(code: &QrCode, y: usize, scale: usize) -> Vec<u8> {
    let width = scale * (code.width() + 2 * BORDER);
    let inside = BORDER..BORDER + code.width();

    let mut row = vec![0xff; width.div_ceil(8)];
    for pixel in 0..width {
        let x = pixel / scale;
        let is_border = !inside.contains(&x) || !inside.contains(&y);

        if !is_border && code[(x - BORDER, y - BORDER)] == Color::Dark {
            // The first pixel of a byte is its highest bit.
            let bit = 0x80 >> (pixel % 8);
            row[pixel / 8] &= !bit;
        }
    }

    row
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use png::{Decoder, Transformations};

    use super::*;

    #[test]
    fn an_image_has_the_modules_of_the_code_and_a_border() {
        let url = "https://sho.rt/abcdefg";
        let mut decoder = Decoder::new(Cursor::new(png(url, 300).unwrap()));
        decoder.set_transformations(Transformations::EXPAND);

        let mut reader = decoder.read_info().unwrap();
        let mut pixels = vec![0; reader.output_buffer_size().unwrap()];
        let width = reader.next_frame(&mut pixels).unwrap().width as usize;

        // The library of QR codes draws the same picture as text.
        let code = QrCode::new(url).unwrap();
        // The 8 modules are the border on both sides.
        let scale = 300 / (code.width() as u32 + 8);
        let expected = code
            .render::<char>()
            .dark_color('#')
            .light_color(' ')
            .module_dimensions(scale, scale)
            .build();

        let to_text = |row: &[u8]| {
            row.iter()
                .map(|pixel| if *pixel == 0 { '#' } else { ' ' })
                .collect::<String>()
        };
        assert!(pixels.chunks(width).map(to_text).eq(expected.lines()));
        assert!(svg(url).unwrap().contains("<svg"));
    }
}
