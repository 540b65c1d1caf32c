//! Properties that hold for any file. A seeded test checks them, and so does the target `csv` in `fuzz/`.

use table::{Column, ColumnChoice, Decimal, LineError, Table, Writer};

const COLUMNS: &[Column] = &[
    Column::new("id", &["url"]),
    Column::new("value", &["points", "created"]),
];

/// A file is read or refused without a panic, and every row and every error has one of its lines.
pub(crate) fn file(bytes: &[u8]) {
    let lines = 1 + bytes.iter().filter(|byte| matches!(byte, b'\r' | b'\n')).count() as u64;
    let check_error = |error: LineError| {
        assert!(
            (1..=lines).contains(&error.line()) && error.message().len() <= 400,
            "{error}"
        );
    };

    let mut table = match Table::read(bytes, COLUMNS, &ColumnChoice::default(), u64::MAX) {
        Ok(table) => table,
        Err(error) => return check_error(error),
    };
    if !table.has_header() {
        table.assign(1, "value");
    }
    assert!(table.used().len() + table.ignored().len() <= table.width());

    let mut previous_line = 0;
    for row in table.rows() {
        let Ok(row) = row.map_err(check_error) else {
            continue;
        };
        assert!((previous_line + 1..=lines).contains(&row.line()));
        previous_line = row.line();

        let _ = row.integer("value").map_err(check_error);
        let _ = row.time("value").map_err(check_error);
        if let Ok(Some(number)) = row.decimal_within("value", 3) {
            assert_eq!(Decimal::parse(&number.to_string()), Some(number));
        }
    }
}

/// A cell is read as it was written, whatever it contains.
pub(crate) fn cell(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    if text.contains(['\0', '\u{1a}', '\u{200b}', '\u{feff}']) {
        return;
    }

    let mut writer = Writer::new();
    for row in [["id", "value"], ["1", text], ["2", ""]] {
        writer.row(row);
    }
    let file = writer.take();

    let table =
        Table::read(&file, COLUMNS, &ColumnChoice::default(), u64::MAX).expect("the writer quotes cells");
    let rows = table.rows().map(|row| row.expect("it has two cells"));
    let values: Vec<String> = rows.map(|row| row.get("value").to_owned()).collect();
    assert_eq!(values, [text.trim(), ""]);
}
