//! Bodies in every format, and the points or the errors that they give.

use proptest::prelude::*;

use super::*;

const JSON: &str = "application/json";
const LINES: &str = "application/x-ndjson";
const CSV: &str = "text/csv";
const FORM: &str = "application/x-www-form-urlencoded";

/// The entries as `id=points(name)`, or the error.
fn read(content_type: &str, body: &[u8], decimals: u8) -> Result<String, String> {
    read_with_choice(content_type, body, "", decimals)
}

fn read_with_choice(content_type: &str, body: &[u8], choice: &str, decimals: u8) -> Result<String, String> {
    let result = Format::detect(content_type, body)
        .and_then(|format| format.read(body, &parse_choice(choice)?, decimals));
    let (batch, _) = result.map_err(|problem| problem.detail().to_owned())?;

    let entries = batch.iter().map(|entry| {
        let name = entry.name.map(|name| format!("({name})")).unwrap_or_default();
        format!("{}={}{name}", entry.id, entry.points)
    });
    Ok(entries.collect::<Vec<_>>().join(" "))
}

#[test]
fn all_formats_and_layouts_are_understood() {
    let both = "ann=3(Ann \"A\", x) ben=-4";
    let cases: &[(&str, &[u8], &str)] = &[
        (
            JSON,
            br#"[{"id":"ann","points":3,"name":"Ann \"A\", x"},{"id":"ben","points":-4}]"#,
            both,
        ),
        (
            LINES,
            b"{\"id\":\"ann\",\"points\":3}\n \n{\"id\":\"b\\u0065n\",\"points\":-4}\r\n",
            "ann=3 ben=-4",
        ),
        (
            "text/csv; charset=utf-8",
            b"id,points,name\r\nann,3,\"Ann \"\"A\"\", x\"\r\nben,-4\r\n",
            both,
        ),
        ("TEXT/CSV", b"ann,3,\"Ann \"\"A\"\", x\"\n\"ben\", -4,", both),
        ("", br#"{"id":"ben","points":-4}"#, "ben=-4"),
        // JSON is recognized even if it is sent with the type of a form.
        (FORM, b" {\"points\":-4,\"id\":\"ben\"}", "ben=-4"),
        // The spaces around an id are dropped later, if no participant has them.
        (FORM, b"id=+ben+&points=-4&name=+", " ben =-4"),
        (
            JSON,
            // A byte order mark, a number as id, and whole points with a decimal point.
            b"\xef\xbb\xbf{\"id\": 1042 ,\"points\": 300.0 }",
            "1042=300",
        ),
        (
            CSV,
            b"name,points,id\nAnn,3,u1\nAnn,4,u2\n",
            "u1=3(Ann) u2=4(Ann)",
        ),
        (CSV, b"id,points,level\nann,300,7\n", "ann=300"),
        (CSV, b"ann, 3, Ann\nann ,4\n", "ann=3(Ann) ann=4"),
        (
            CSV,
            // A title above the header, semicolons, a letter beyond ASCII, and a space between thousands.
            b"Results\r\n\r\nID;Player;Score\r\n7;J\xc3\xbcrgen;1 234\r\n",
            "7=1234(Jürgen)",
        ),
        (CSV, b"name,points\nAnn,\"1,234\"\n", "Ann=1234"),
        // UTF-16 with a byte order mark.
        (CSV, b"\xff\xfea\0,\x003\0\r\0\n\0", "a=3"),
    ];

    for (content_type, body, expected) in cases {
        assert_eq!(read(content_type, body, 0).as_deref(), Ok(*expected));
    }
}

/// Checks the entries of a table, or a part of its error.
fn check_table(file: &str, choice: &str, decimals: u8, expected: Result<&str, &str>) {
    let result = read_with_choice(CSV, file.as_bytes(), choice, decimals);
    match expected {
        Ok(entries) => assert_eq!(result.as_deref(), Ok(entries), "{file}"),
        Err(reason) => assert!(
            result.as_ref().is_err_and(|error| error.contains(reason)),
            "{file}: {result:?}"
        ),
    }
}

#[test]
fn a_row_is_skipped_only_if_it_is_complete_and_has_no_id_points_or_name() {
    let teams = "team,score,member,goals\nRed,7,,\n,,ann,4\n,,ben,3\nBlue,5,,";
    check_table(teams, "id:team,points:score", 0, Ok("Red=7 Blue=5"));
    check_table(teams, "id:member,points:goals", 0, Ok("ann=4 ben=3"));
    check_table("id,points,note\n,,late", "", 0, Err("contains no points"));

    for row in ["ben,,,late", ",7,,late", ",,Ben,late", "NULL,NULL,NULL,late"] {
        let file = format!("id,points,name,note\nann,3,Ann,\n{row}");
        check_table(&file, "", 0, Err("line 3"));
    }

    // These rows may have been cut off or shifted.
    check_table("note,id,points\n,ann,3\nben", "", 0, Err("line 3"));
    check_table("note,id,points\n,ann,3\nben,,,", "", 0, Err("line 3"));
    check_table("a,ann,3\nb,,", "id:2,points:3", 0, Err("line 2"));
}

#[test]
fn a_label_like_team_name_is_the_id_only_if_the_table_has_no_other() {
    for (file, expected) in [
        (
            "team_name,city,score\nRed,Pisa,5\nBlue,Bari,7",
            Ok("Red=5 Blue=7"),
        ),
        ("Rank,Club Name,Pts\n1,Red,5", Ok("Red=5")),
        ("score,participant_name\n5,ann", Ok("ann=5")),
        ("player,team_name,score\nann,Red,5\nben,Red,7", Ok("ann=5 ben=7")),
        ("team_name,name,score\nRed,Ann,5\nRed,Ben,7", Ok("Ann=5 Ben=7")),
        ("team_name,team,score\nThe Reds,RED,5", Ok("RED=5")),
        (
            "team_name,email,score\nRed,a@x,5\nBlue,b@x,7",
            Err("there is no column id"),
        ),
        ("team_name,pilot,score\nRed,Ann,5\nRed,Ben,7", Err("ambiguous")),
        ("team_name,driver,score\nRed,Ann,5", Err("there is no column id")),
        (
            "team_name,member_name,score\nRed,Ann,5",
            Err("there is no column id"),
        ),
        (
            "team_name,student_id,score\nRed,7,5\nBlue,8,7",
            Err("there is no column id"),
        ),
        (
            "team_name,First Name,score\nRed,Ann,5\nBlue,Ben,7",
            Err("there is no column id"),
        ),
        ("no,team_name,match_id,score\n1,Red,9,5", Ok("Red=5")),
        ("rank,file_name,score\n1,a.txt,5", Err("there is no column id")),
    ] {
        check_table(file, "", 0, expected);
    }
}

#[test]
fn a_column_is_taken_only_if_no_other_competes() {
    let drivers = "Pos,Driver,Team,PTS\n1,Ann,Red,30\n2,Ben,Red,20";

    for (file, choice, expected) in [
        (
            "Name,Team,Points\nAnn,Red,30\nBen,Red,20",
            "",
            Ok("Ann=30 Ben=20"),
        ),
        ("Name,Team,Points\nAnn,Red,30\nAnn,Red,5", "", Ok("Ann=30 Ann=5")),
        (
            "Rank,Name,Team,Score\n1,Cem,Blue,40\n2,Ann,Red,30",
            "",
            Ok("Cem=40 Ann=30"),
        ),
        ("Name,Points,Date\nCem,40,2026-01-01", "", Ok("Cem=40")),
        ("Player,Points,Total Points\nCem,4,40", "", Ok("Cem=4")),
        ("id,player,score\n1,Ann,3\n2,Ann,4", "", Ok("1=3(Ann) 2=4(Ann)")),
        (
            "id,player,score\n1,Ann,3\n2,Ann,4",
            "id:player",
            Ok("Ann=3 Ann=4"),
        ),
        // Teams are the participants here.
        ("Team ID,Name,Points\nRED,The Reds,30", "", Ok("RED=30(The Reds)")),
        (
            "Team,Name,Points\nRED,The Reds,30",
            "name:Name",
            Ok("RED=30(The Reds)"),
        ),
        (
            "Team,Played,Won,Pts\nRed,2,1,3\nBlue,3,0,1",
            "",
            Ok("Red=3 Blue=1"),
        ),
        ("Group,Team,Pts\nA,Red,3\nB,Blue,1", "", Ok("Red=3 Blue=1")),
        (
            "Team,Opponent,Pts\nRed,Blue,3\nRed,Green,1",
            "",
            Ok("Red=3 Red=1"),
        ),
        (
            "Group,Team,City,Pts\nA,Red,Rome,3\nA,Blue,Bonn,1",
            "",
            Ok("Red=3 Blue=1"),
        ),
        (
            "Date,Team,Points\n2026-01-01,Red,3\n2026-01-08,Red,1",
            "",
            Ok("Red=3 Red=1"),
        ),
        // The client has to choose.
        (drivers, "", Err(r#""Driver" or "Team" may be the column id"#)),
        ("Pos,Driver,Points\n1,Ann,25", "", Err("columns=id:Driver")),
        ("No,Driver,Laps,Points\n7,Ann,58,25", "", Err("columns=id:Driver")),
        (drivers, "id:driver", Ok("Ann=30 Ben=20")),
        (drivers, "id:Team", Ok("Red=30 Red=20")),
        ("id,user_id,score\n1,7,30\n2,7,20", "", Err("columns=id:user_id")),
        (
            "login,points,name\na1,3,Ann",
            "",
            Err(r#""login" or "name" may be"#),
        ),
        ("Player,Score,Total\nAnn,4,40", "", Err("columns=points:Total")),
        ("Player,Score,Total\nAnn,4,40", "points:3", Ok("Ann=40")),
        (
            "Results\nFahrer;Auto;Punkte\nAnn;Red;3",
            "id:Fahrer,points:Punkte",
            Ok("Ann=3"),
        ),
        ("30,ann,x,y", "id:2,points:1", Ok("ann=30")),
        (drivers, "id:Rider", Err(r#"no column "Rider""#)),
        (drivers, "id:2,name:2", Err("both id and name")),
        (drivers, "rank:1", Err("one of id, points, name")),
    ] {
        check_table(file, choice, 0, expected);
    }
}

#[test]
fn a_header_in_doubt_is_refused_whether_or_not_teams_repeat() {
    for (header, rows, example) in [
        (
            "Employee ID,Team,Points",
            "1001,Red,30\n1002,TEAM,20",
            "Employee ID",
        ),
        (
            "Team,employeeId,Points",
            "Red,1001,30\nTEAM,1002,20",
            "employeeId",
        ),
        ("Team,Name,Points", "Red,Ann,30\nTEAM,Ben,20", "Name"),
        ("Team,Driver,Points", "Red,Ann,30\nTEAM,Ben,20", "Driver"),
        ("Driver,Team,Points", "Ann,Red,30\nAnn,TEAM,20", "Driver"),
        (
            "Driver,Team,Points,Place of Birth",
            "Ann,Red,3,Rome\nBen,TEAM,2,Oslo",
            "Driver",
        ),
        ("id,user_id,team,score", "1,7,Red,30\n2,8,TEAM,20", "user_id"),
    ] {
        for team in ["Red", "Blue"] {
            let file = format!("{header}\n{}", rows.replace("TEAM", team));
            check_table(&file, "", 0, Err(&format!("id:{example}")));
        }
    }
}

#[test]
fn a_league_table_is_read_by_team_whatever_describes_the_teams() {
    for file in [
        "rank,team,points,top_scorer\n1,Red,30,Ann Lee\n2,Blue,20,Ben Roy",
        "Pos,Team,Pts,Last 5\n1,Red,30,WWDLW\n2,Blue,20,LLDWW",
        "Team,Stadium,Pts\nRed,Arena,30\nBlue,Park,20",
        "Region,Team,Pts\nEast,Red,30\nEast,Blue,20",
        "league_id,team,points\n4,Red,30\n4,Blue,20",
    ] {
        check_table(file, "", 0, Ok("Red=30 Blue=20"));
    }
}

#[test]
fn ids_are_read_unless_they_may_number_the_rows() {
    for (file, expected) in [
        ("id,driver_id,points\n1,7,30\n2,7,20", Err("id:driver_id")),
        ("id,points,driver_id\n17,30,7\n52,20,7", Err("id:driver_id")),
        ("id,team_id,points\n1,7,30\n2,7,20", Err("id:team_id")),
        ("id,points,team_id\n1,30,7\n2,20,7", Ok("1=30 2=20")),
        ("id,points,team_id\n17,30,7", Ok("17=30")),
        ("id,club_id,points\n17,7,30\n52,7,20", Ok("17=30 52=20")),
        ("id,club_id,points\nann,7,30\nben,7,20", Ok("ann=30 ben=20")),
        ("id,club_id,points\n52,7,30\n17,7,20", Ok("52=30 17=20")),
        ("id,game_id,points\n1,7,30\n2,7,20", Ok("1=30 2=20")),
        ("id,name,club_id,points\n1,Ann,7,30", Ok("1=30(Ann)")),
    ] {
        check_table(file, "", 0, expected);
    }
}

#[test]
fn a_question_lists_every_candidate() {
    for (file, choice, expected) in [
        (
            "id,year,driver_id,points\n1,2025,7,30\n2,2026,7,20",
            "",
            &["id:id", "id:driver_id"][..],
        ),
        (
            "Timestamp,Name,Score\n10:00,Ann,3\n10:05,Ben,2",
            "",
            &["id:Timestamp", "id:Name"],
        ),
        ("Car,Driver,Points\nRed,Ann,25", "", &["id:Car", "id:Driver"]),
        ("Student,Grade\nAnn,3", "", &["id:Student", "id:Grade"]),
        ("Student,Grade\nAnn,3", "id:Student", &["id:Student,points:Grade"]),
    ] {
        let error = read_with_choice(CSV, file.as_bytes(), choice, 0).unwrap_err();
        let options: Vec<&str> = error.split("\n  columns=").skip(1).collect();
        assert_eq!(options, expected, "{error}");
    }
}

#[test]
fn values_can_refuse_a_column_but_never_choose_another() {
    for (file, example) in [
        ("Name,Team,Points\nAnn,Red,30\nAnn,Blue,20", "id:Team"),
        ("Team ID,Name,Points\n1,Ann,30\n1,Ben,20", "id:Name"),
        ("Badge,Team,Points\n17,Red,30\n18,Red,20", "id:Badge"),
    ] {
        check_table(file, "", 0, Err(example));
    }
}

#[test]
fn commas_between_cells_do_not_decide_a_number_against_the_board() {
    for (cells, decimals, expected) in [
        ("\"58,214\"\nb,61", 3, Err("may be 58214 or 58.214")),
        ("\"58,214\"\nb,\"61,5\"", 3, Ok("a=58214 b=61500")),
        ("58.214\nb,61", 3, Ok("a=58214 b=61000")),
        ("12.000\nb,800", 0, Err("may be 12 or 12000")),
        ("12.500\nb,800", 2, Err("may be 12.5 or 12500")),
        ("\"12,000\"\nb,800", 0, Ok("a=12000 b=800")),
    ] {
        check_table(&format!("id,points\na,{cells}"), "", decimals, expected);
    }
}

/// The board has two decimals, so points are counted in hundredths.
#[test]
fn decimals_are_exact() {
    for (content_type, body, expected) in [
        (
            JSON,
            r#"{"id":"a","points":90071992547409.91}"#,
            Ok("a=9007199254740991"),
        ),
        (FORM, "id=a&points=-0.5", Ok("a=-50")),
        (CSV, "a,7", Ok("a=700")),
        (CSV, "id;points\na;9,58", Ok("a=958")),
        (
            FORM,
            "id=a&points=9.581",
            Err("9.581 has more decimals than the board, which has 2"),
        ),
        (
            FORM,
            "id=a&points=90071992547409.92",
            Err("too many: up to 90071992547409.91"),
        ),
    ] {
        let result = read(content_type, body.as_bytes(), 2);
        match expected {
            Ok(entries) => assert_eq!(result.as_deref(), Ok(entries)),
            Err(reason) => assert!(result.as_ref().unwrap_err().contains(reason), "{result:?}"),
        }
    }
}

#[test]
fn errors_name_their_cause_and_line() {
    let too_many_rows = "a,1\n".repeat(Batch::MAX_LEN + 1);
    let too_many_lines = "{\"id\":\"a\",\"points\":1}\n".repeat(Batch::MAX_LEN + 1);
    let long_id = format!("id={}&points=1", "a+".repeat(100_000));

    for (content_type, body, reason) in [
        (JSON, "[]", "contains no points"),
        (JSON, "7", "an object with id and points"),
        (JSON, r#"[{"id":"ann","points":3.5}]"#, "line 1 column"),
        (
            JSON,
            r#"[{"id":"ann","points":3},{"id":"","points":3}]"#,
            "not a valid id",
        ),
        (JSON, r#"{"id":1.5,"points":3}"#, "a string or a whole number"),
        (
            JSON,
            r#"{"id":"ann","points":3,"score":1}"#,
            "unknown field `score`",
        ),
        (LINES, "{}\n{\"id\":\"ann\"}", "line 2: missing field `points`"),
        (LINES, &too_many_lines, "line 10001: a request has up to 10000"),
        (CSV, "ann,?\nben", "line 2: there are no points"),
        (CSV, "ann,3\nben,4,Ben,x", "line 2: this row has more"),
        (CSV, "ann,3,\"Ann\"x", "line 1"),
        (CSV, "\"ann,3", "line 1"),
        (
            CSV,
            "ann,3\nben,99999999999999999",
            "line 2: 99999999999999999 points are too many",
        ),
        (CSV, "rank,points\n1,30", "there is no column id"),
        (CSV, "ann,1,234", "may be one number"),
        (CSV, "id,points,name\nann,1,234", "may be one number"),
        (CSV, "id,points\nann,1,234", "more cells than the header"),
        (CSV, "id,points\nann,1.5", "more decimals than the board"),
        (
            CSV,
            "id,points\nann,1\nben,2\nTotal,3",
            "line 4: this row adds up",
        ),
        // A long id that a spreadsheet has rounded.
        (CSV, "id,points\n7.65612E+16,5", "line 2: the id"),
        (CSV, &too_many_rows, "line 10001: a request has up to 10000"),
        (
            CSV,
            // More than `MAX_LINES` lines are refused as a whole, with line 1 as the position.
            &too_many_rows.repeat(11),
            "line 1: the file has more than 100000 lines",
        ),
        (CSV, &long_id.repeat(6), "line 1: this line is longer than 1 MiB"),
        (
            CSV,
            &format!("id,points\n{}ann,1", ",\n".repeat(100_000)),
            "counting empty ones",
        ),
        (FORM, "id=ann", "a form needs id and points"),
        (FORM, "id=ann&points=1&score=2", "\"score\" is unknown"),
        (FORM, "id=a&points=1&id=b&points=2", "is given twice"),
        (FORM, &long_id, "not a valid id"),
        ("application/xml", "<a/>", "send application/json"),
    ] {
        let error = read(content_type, body.as_bytes(), 0).unwrap_err();
        assert!(error.contains(reason) && error.len() < 400, "{reason}: {error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(49), ..ProptestConfig::default() })]

    #[test]
    fn the_shortcut_reads_what_the_table_reader_reads(
        file in "((id|user|points|total|NULL|-|[a-c0-9._-]{1,4}),[+-]?[0-9]{1,15}\r?\n){1,5}",
    ) {
        if let Some(plain) = csv::read_plain(file.as_bytes()) {
            let mut batch = Batch::default();
            let choice = ColumnChoice::default();
            let layout = csv::read_table(file.as_bytes(), &choice, &mut batch).unwrap();
            prop_assert!(plain.iter().eq(batch.iter()));
            prop_assert_eq!(layout, csv::read(file.as_bytes(), &choice, &mut Batch::default()).unwrap());
        }
    }
}
