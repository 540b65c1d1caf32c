//! Tables as people, spreadsheets and databases save them.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use backends::{HandlerError, RetryClass};
use table::{Column, ColumnChoice, DateOrder, Errors, LineError, Row, Table};
use testkit::check_mutations;

mod properties;

const COLUMNS: &[Column] = &[
    Column::new("id", &["player", "user"]),
    Column::new("points", &["score"]),
    Column::new("name", &[]),
];

fn open(file: &[u8]) -> Result<Table<'_>, LineError> {
    Table::read(file, COLUMNS, &ColumnChoice::default(), u64::MAX)
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// The rows of a file as `id=points`, or its errors. Without a header, these are the first two columns.
fn read(file: impl AsRef<[u8]>) -> Result<Vec<String>, Errors> {
    let mut table = open(file.as_ref())?;
    if !table.has_header() {
        table.assign(0, "id");
        table.assign(1, "points");
    }
    if let Some(name) = ["id", "points"]
        .into_iter()
        .find(|name| table.position(name).is_none())
    {
        return Err(table
            .ask(&format!("there is no column {name}"), name, table.unnamed())
            .into());
    }

    let mut errors = Errors::new();
    let mut rows = Vec::new();
    for row in table.rows() {
        let text = row.and_then(|row| {
            Ok(format!(
                "{}={}",
                row.get("id"),
                row.integer("points")?.unwrap_or(0)
            ))
        });
        rows.extend(errors.check(text));
    }
    errors.into_result().map(|()| rows)
}

/// Reads `cells`, which are separated by `|`, as one column. Returns the values or messages in the same form.
fn column<T: ToString>(cells: &str, get: fn(&Row<'_>) -> Result<Option<T>, LineError>) -> String {
    let file = format!("id;points\nx;{}", cells.replace('|', "\nx;"));
    let table = open(file.as_bytes()).unwrap();

    let values = table.rows().map(|row| match get(&row.unwrap()) {
        Ok(value) => value.map(|value| value.to_string()).unwrap_or_default(),
        Err(error) => error.to_string(),
    });
    values.collect::<Vec<_>>().join("|")
}

#[test]
fn every_usual_form_of_a_file_gives_the_same_rows() {
    let plain = "id,points\nJürgen,1204\nben,7\n";

    let mut files = vec![
        utf16(&format!("\u{feff}{plain}"), u16::to_le_bytes),
        utf16(&format!("\u{feff}{plain}"), u16::to_be_bytes),
    ];
    files.extend(
        [
            plain,
            "id,points\r\nJürgen,1204\r\nben,7",
            "\u{feff}\"id\",\"points\"\r\n\"Jürgen\",\"1,204\"\r\n\"ben\",\"7\"\r\n",
            "id,points\rJürgen,1204\rben,7\r",
            "Score;Name;Player\n1.204;A, B, C;Jürgen\n7;;ben\n",
            "ID\tPoints\nJürgen\t1 204\nben\t7.0\n",
            "id | points\nJürgen | 1.204E+3\nben | +7\n",
            "sep=:\nid:points\nJürgen:1204\nben:7\n",
            "sep=;\nJürgen;1204\nben;7\n",
            "Points\nMay, June, July\n\n;;\nid;points;\n\nJürgen;1204;\n;;\nben;7;\n\n",
            " id , points \n Jürgen , \"1,204\" \n\u{a0}ben,7,,\n",
            "id,points\nJürgen,1204\n\u{feff}id,points\nben,=\"7\"\n",
            "Jürgen;1204,0\nben;7,0\n",
            "user,id,points\nx,Jürgen,1204\ny,ben,7\n",
        ]
        .map(Vec::from),
    );

    for file in files {
        let text = String::from_utf8_lossy(&file);
        assert_eq!(
            read(&file),
            Ok(vec!["Jürgen=1204".into(), "ben=7".into()]),
            "{text}"
        );
    }
}

#[test]
fn any_other_encoding_is_refused_with_its_line_and_the_remedy() {
    let mut half_of_a_pair = utf16("\u{feff}id,points\nann,1\n", u16::to_le_bytes);
    half_of_a_pair.extend(b"\x3d\xd8,\x002\0");

    for (file, line) in [
        // Jürgen in Windows-1252, Иван in Windows-1251, and Łukasz in Windows-1250.
        (b"id,points\r\nJ\xfcrgen,1".to_vec(), 2),
        (b"id,points\nann,1\n\xc8\xe2\xe0\xed,2".to_vec(), 3),
        (b"\xa3ukasz,1".to_vec(), 1),
        // The replacement character on line 2 is valid.
        (b"\xef\xbb\xbfid,points\n\xef\xbf\xbd,1\n\xfc,2".to_vec(), 3),
        (utf16("id,points\nann,1", u16::to_le_bytes), 1),
        (utf16("id,points\nann,1", u16::to_be_bytes), 1),
        (half_of_a_pair, 3),
    ] {
        let error = open(&file).unwrap_err();
        assert_eq!(error.line(), line, "{error}");
        assert!(error.message().contains("save the file as UTF-8"), "{error}");
    }

    assert_eq!(
        read("Иван,1\nŁukasz,2\n\u{fffd},3").unwrap(),
        ["Иван=1", "Łukasz=2", "\u{fffd}=3"]
    );
}

#[test]
fn a_separator_within_quotation_marks_does_not_count() {
    assert_eq!(
        read("ann,3,\"A; B\"\nben,4,\"C; D\"").unwrap(),
        ["ann=3", "ben=4"]
    );
}

#[test]
fn a_mistake_in_a_table_is_not_retried() {
    let error = LineError::new(3, "there is no URL");

    for error in [HandlerError::from(error.clone()), Errors::from(error).into()] {
        assert_eq!(error.class(), RetryClass::Permanent);
        assert_eq!(error.to_string(), "line 3: there is no URL");
    }
}

#[test]
fn a_value_that_is_also_a_label_is_no_header() {
    assert_eq!(
        read("user,3\nann,4\nname,5").unwrap(),
        ["user=3", "ann=4", "name=5"]
    );
    assert_eq!(
        read("id,points,x\nann,1\nuser,2,name").unwrap(),
        ["ann=1", "user=2"]
    );
}

#[test]
fn a_file_that_would_be_misread_is_refused_with_its_line() {
    let commas = ",".repeat(20_000);
    let cases: [(&[u8], &str); 11] = [
        (b"id,points\r\n\r\nann,1,234", "line 3: this row has more cells"),
        (
            b"id,points\r\"a\rb\",1\rben,x",
            "line 4: points: \"x\" is not a number",
        ),
        (b"rank,points,name\n1,30,Ann", "line 1: there is no column id"),
        (b"id,points,Points\na,1,2", "line 1: two columns are named"),
        (b"ann,3\nid,points\nben,4", "line 1: this looks like a row"),
        (b"id,points\n\"ann,3\nben,4", "line 2: a quotation mark"),
        (b"id,points\n\"ann,3\n\"ben,4", "line 2: a quotation mark"),
        (
            b"id,points\nJ\xc3\xbcrg,1\nJ\xfcrg,2",
            "line 3: this line is not text in UTF-8",
        ),
        (b"PK\x03\x04", "line 1: this is a spreadsheet"),
        (b"\n,\n", "line 1: the file is empty"),
        (commas.as_bytes(), "line 1: this row has more than 16,384 cells"),
    ];

    for (file, expected) in cases {
        let error = read(file).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn a_table_reports_its_columns() {
    let table = open(b"Title\nScore,Level,Empty,Player,\n1,2,,a,note").unwrap();
    assert_eq!(
        table.used(),
        [("Score".into(), "points"), ("Player".into(), "id")]
    );
    assert_eq!(table.ignored(), ["Level", "column 5"]);
    assert_eq!(table.title_lines(), 1);
}

#[test]
fn a_question_lists_a_working_choice_for_each_candidate() {
    let file = b"Score,\"Name, first\",$(x) & y,Car,car,#\n1,a,b,c,d,e";
    let open = |choice: &str| {
        let choice = ColumnChoice::parse(choice, &["id", "points"]).unwrap();
        Table::read(file, COLUMNS, &choice, u64::MAX)
    };

    let doubt = open("points:1").unwrap().doubt("id", &[1, 2, 3, 4, 5]);
    let options: Vec<&str> = doubt.message().split("\n  columns=").skip(1).collect();
    assert_eq!(
        options,
        [
            "'points:1,id:Name first'",
            "'points:1,id:x  y'",
            "points:1,id:4",
            "points:1,id:5",
            "points:1,id:6"
        ]
    );
    for (option, position) in options.into_iter().zip(1..) {
        assert_eq!(open(option).unwrap().position("id"), Some(position));
    }

    let unknown = open("id:Rider").unwrap_err();
    assert_eq!(unknown.message().matches("\n  columns=").count(), 6, "{unknown}");
}

#[test]
fn a_question_about_a_wide_table_stays_short() {
    for padding in [1, 150] {
        let labels: String = (0..1_000)
            .map(|n| format!(",{}{n}", "c".repeat(padding)))
            .collect();
        let file = format!("points{labels}\n1");
        let table = open(file.as_bytes()).unwrap();

        let text = Errors::from(table.ask("there is no id", "id", table.unnamed())).to_string();
        assert!(text.len() < 4096 && text.ends_with("c49\n  and more"), "{text}");
    }
}

#[test]
fn numbers_are_read_as_their_column_shows() {
    for (cells, expected) in [
        ("1,234|2.5", "1234|2.5"),
        ("1,234|2,5", "1.234|2.5"),
        ("1.234|1.234.567|0,125", "1234|1234567|0.125"),
        (
            "1'234.50|12,34,567|1\u{202f}234|(5)|−.5|1.5e-2|NULL",
            "1234.5|1234567|1234|-5|-0.5|0.015|",
        ),
    ] {
        assert_eq!(column(cells, |row| row.decimal_within("points", 3)), expected);
    }
    assert_eq!(
        column("1.234|5.000|7", |row| row.integer("points")),
        "1234|5000|7"
    );
    assert_eq!(column("5.000|1204.000", |row| row.integer("points")), "5|1204");

    assert!(
        column("1,234|7", |row| row.decimal_within("points", 3)).contains("\"1,234\" may be 1234 or 1.234")
    );
    for (cells, expected) in [
        ("5.000", "may be 5 or 5000"),
        ("1.234|2.5", "\"1.234\" is not a whole number"),
        ("1,234|1.0|1,0", "may be"),
        ("1.23457E+11", "has lost digits"),
        ("1,23,4", "is not a number"),
        ("1e99", "is not a number"),
    ] {
        let result = column(cells, |row| row.integer("points"));
        assert!(result.contains(expected), "{cells}: {result}");
    }
}

#[test]
fn times_are_read_as_their_column_shows() {
    let times = |cells: &str| column(cells, |row| row.time("points"));

    for cell in [
        "2021-06-25T20:30:00Z",
        "2021-06-25T20:30",
        "2021-06-25 22:30:00+02",
        "2021-06-25 20:30:00 +0000 UTC",
        "2021/06/25 20:30:00.000 UTC",
        "25.06.2021 20:30",
        "25.6.21, 20:30",
        "6/25/2021 8:30 PM",
        "25-Jun-21 20:30",
        "25. Juni 2021 20:30",
        "Friday, June 25th, 2021 at 8:30pm",
        "Fri, 25 Jun 2021 15:30:00 -0500",
        "25/Jun/2021:22:30:00 +0200",
        "[25/Jun/2021:22:30:00 +0200]",
        "2021-06-25T22:30[Europe/Rome]",
        "Jun 25, 2021 @ 20:30:00.000",
        "1624653000000000000",
        "1624653000",
        "1624653000000",
        "20210625203000",
        "44372,8541666667",
    ] {
        assert_eq!(times(cell), "2021-06-25T20:30:00Z", "{cell}");
    }

    assert!(times("01/02/2021|25/06/2021").starts_with("2021-02-01T00"));
    assert!(times("01/02/2021|06/25/2021").starts_with("2021-01-02T00"));
    assert!(times("01.02.2021").starts_with("2021-02-01T00"));
    assert!(times("01/02/2021 12:05 AM|3/3/2021").contains("may be 2021-02-01 or 2021-01-02"));
    for cell in ["31.02.2021", "2021", "21-06-25", "2021-06-25 8:30 CST", "soon"] {
        assert!(times(cell).contains("is not a time"), "{cell}");
    }
}

#[test]
fn the_user_can_decide_what_a_column_does_not() {
    let mut table = open(b"id;points\n01/02/2021;1").unwrap();
    table.set_date_order(DateOrder::MonthFirst);

    let row = table.rows().next().unwrap().unwrap();
    assert_eq!(
        row.time("id").unwrap().unwrap().to_string(),
        "2021-01-02T00:00:00Z"
    );
}

#[test]
fn all_wrong_lines_are_counted_and_the_error_stays_short() {
    // Fewer messages fit if they quote long cells.
    for (cell, rest) in [
        ("x".to_owned(), "and 1480 more, on lines 22, 23"),
        ("x ".repeat(100), "and 1483 more, on lines 19, 20"),
    ] {
        let rows = format!("ann,{cell}\n").repeat(1500);
        let errors = read(format!("id,points\n{rows}")).unwrap_err();
        assert_eq!((errors.len(), errors.iter().count()), (1500, 1000));

        let text = errors.to_string();
        assert!(text.len() < 4096 && text.contains(rest), "{text}");
    }
}

#[test]
fn any_file_is_read_or_refused_with_a_line() {
    let samples: [&[u8]; 5] = [
        b"url,points\nhttps://a.example, \"1,204.5\"\n\"A, \"\"b\"\"\",-1.2E+3\n",
        b"sep=;\r\nMay\r\n\r\nid;created\r\na;1700000000\r\nb;6/25/21 8:30 PM +02:00\r\n",
        b"Caf\xe9\t25. Jun 2021 03:04:05\t7\r",
        b"\xef\xbb\xbfa|44372,5\nb|(1 234)",
        b"\xff\xfei\0d\0\n\0a\0",
    ];
    check_mutations(&samples, properties::file);
}

#[test]
fn any_cell_is_read_as_it_was_written() {
    check_mutations(&["A, \"b\"\r\nc;d", "'=1\t|", "-5", "=\"a\""], properties::cell);
}

#[test]
fn a_line_of_more_than_a_mebibyte_is_refused_with_its_number() {
    let file = |length: usize| {
        format!(
            "id,points,remark\r\nann,1\r\nben,2,{}\r\ncid,3",
            "x".repeat(length - 6)
        )
    };

    assert_eq!(read(file(1 << 20)).unwrap(), ["ann=1", "ben=2", "cid=3"]);
    let error = read(file((1 << 20) + 1)).unwrap_err().to_string();
    assert!(
        error.contains("line 3") && error.contains("longer than 1 MiB"),
        "{error}"
    );
}

/// Checks that a file is read with a limit of this many lines, and refused with one less.
#[track_caller]
fn check_line_count(file: &[u8], lines: u64) {
    let read = |max_lines| Table::read(file, COLUMNS, &ColumnChoice::default(), max_lines);
    read(lines).unwrap();

    let error = read(lines - 1).unwrap_err();
    assert!(error.message().contains("counting empty ones"), "{error}");
}

#[test]
fn empty_lines_count_unless_they_end_the_file() {
    let text = "\u{feff}a,1\r\n,\r\nb,2\r\n,\r\n,\r\n";
    check_line_count(text.as_bytes(), 3);
    check_line_count(&utf16(text, u16::to_le_bytes), 3);

    assert_eq!(
        read(format!("id;points\nann;1{}", "\n;".repeat(1 << 20))).unwrap(),
        ["ann=1"]
    );
}

#[test]
fn letters_in_utf16_do_not_count_as_line_breaks() {
    // Each letter of Malayalam has the byte of `\r`, and each one of Gujarati that of `\n`.
    let text = "\u{feff}അനിൽ,1\r\nમીરા,2\r\n";

    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        check_line_count(&utf16(text, to_bytes), 2);
    }
}
