//! Decides which columns of a table are the id, the points and the name.
//!
//! Rows with the same id are merged, so a wrong column of ids gives a plausible but wrong board. The header alone
//! chooses that column, so it is the same in each upload. If the labels or the values suggest that another column
//! may be meant, the table is refused, and the client chooses by the parameter `columns`.

use hashbrown::HashSet;
use table::{Column, ColumnChoice, LineError, Table};

use crate::Batch;

/// The columns, in the order that they have in a table without a header.
pub(super) const NAMES: [&str; 3] = ["id", "points", "name"];

/// Each column has its name, and then other labels for it. `player` is the id, unless the file has a column `id`
/// too; then it is the name.
#[rustfmt::skip]
const COLUMNS: &[Column] = &[
    Column::new("id", &[
        "participant id", "player id", "user id", "team id", "uuid", "participant", "player", "user", "username",
        "member", "team",
    ]),
    Column::new("points", POINTS_LABELS),
    Column::new("name", &["display name", "player name", "full name", "nickname", "player", "username"]),
];
const POINTS_LABELS: &[&str] = &["score", "pts", "total points", "high score", "total"];
/// Labels of a column that identifies a person.
#[rustfmt::skip]
const PERSON_LABELS: &[&str] = &["participant id", "player id", "user id", "participant", "player", "user", "member"];
/// Labels of a column that names the members of a team, even if the table has one member per team.
const MEMBER_LABELS: &[&str] = &["driver", "rider", "athlete", "runner", "student", "employee"];
/// Labels of a column that identifies the participants only if these are teams.
const TEAM_LABELS: &[&str] = &["team", "team id"];
/// Labels of a column that names the participants only if no other column does.
#[rustfmt::skip]
const FALLBACK_ID_LABELS: &[&str] = &[
    "team name", "club name", "clan name", "guild name", "participant name", "member name",
];
/// Labels of a column that numbers the rows, and so is no id.
const RANK_LABELS: &[&str] = &["rank", "ranking", "place", "position", "pos", "no"];
/// Labels of a column that says when or where points were scored, and not by whom.
#[rustfmt::skip]
const OCCASION_LABELS: &[&str] = &[
    "date", "time", "week", "round", "season", "match", "match id", "game", "game id", "opponent",
];
/// Labels of a column that describes a team.
#[rustfmt::skip]
const TEAM_DETAIL_LABELS: &[&str] = &[
    "team", "team name", "group", "division", "conference", "league", "city", "country", "coach", "captain", "form",
];
/// Labels of a column that refers to a group of participants.
#[rustfmt::skip]
const GROUP_ID_LABELS: &[&str] = &[
    "team id", "club id", "clan id", "guild id", "group id", "division id", "league id", "class id", "school id",
    "department id", "company id", "city id", "region id", "country id",
];

/// More than the rows of a batch, since titles, empty rows and cells with line breaks take lines too.
const MAX_LINES: u64 = 10 * Batch::MAX_LEN as u64;
const MAX_COLUMNS: usize = 200;
/// Each column that may compete for the id takes a pass over the file.
const MAX_CANDIDATES: usize = 12;

/// Opens a table, and makes sure that it has the columns `id` and `points`.
pub(super) fn open_table<'a>(file: &'a [u8], choice: &ColumnChoice) -> Result<Table<'a>, LineError> {
    let mut table = Table::read(file, COLUMNS, choice, MAX_LINES)?;
    if table.width() > MAX_COLUMNS {
        return Err(LineError::new(
            1,
            format!("a table must have at most {MAX_COLUMNS} columns"),
        ));
    }

    let starts_with_words = matches!(table.rows().next(), Some(Ok(row)) if is_word(row.cell(1)));
    if table.has_header() {
        if !choice.has("id") {
            settle_id(&mut table, choice)?;
        }
        let has_other_label = table
            .position("points")
            .is_some_and(|points| !table.has_label(points, &["points"]));
        if has_other_label && !choice.has("points") {
            table.refuse_rivals("points", POINTS_LABELS)?;
        }
    } else if choice.is_empty() && starts_with_words {
        table.use_first_row_as_header();
        let reason = "the second cell is not a number, so this line may be a header";
        return Err(table.ask(reason, "id", table.unnamed()));
    } else if choice.is_empty() {
        for (position, name) in NAMES.into_iter().enumerate() {
            table.assign(position, name);
        }
    }

    for name in ["id", "points"] {
        if table.position(name).is_none() {
            return Err(table.ask(&format!("there is no column {name}"), name, table.unnamed()));
        }
    }
    Ok(table)
}

/// Finds the column of ids if no label names one, and checks that no other column competes with it.
fn settle_id(table: &mut Table<'_>, choice: &ColumnChoice) -> Result<(), LineError> {
    // In `Name,Team,Points`, the participants are the members of the teams.
    let name = table.position("name").or_else(|| only_other_column(table));
    if let Some(team) = table
        .position("id")
        .filter(|id| table.has_label(*id, TEAM_LABELS))
        && name.is_some_and(|name| name < team && !choice.has("name"))
    {
        table.ignore(team);
    }

    // Without a column of ids, the names are all that identifies the participants.
    let Some(id) = table.position("id").or(name).or_else(|| fallback_id(table)) else {
        return Ok(());
    };
    let has_clear_id = table.position("id").is_some() && !table.has_label(id, TEAM_LABELS);
    let may_number_rows = name.is_none() && table.has_label(id, &["id"]) && is_ascending(table, id);
    let may_be_person = |other: usize| {
        table.has_label(other, PERSON_LABELS)
            || (may_number_rows && may_refer_to_participant(table, id, other))
    };

    let others = name.filter(|_| !has_clear_id).into_iter().chain(table.unnamed());
    let rivals = others
        .filter(|other| *other != id && may_be_id(table, *other))
        .filter(|other| !has_clear_id || may_be_person(*other))
        .take(MAX_CANDIDATES)
        .filter(|other| competes(table, id, *other, choice));

    let mut candidates: Vec<usize> = rivals.chain([id]).collect();
    if candidates.len() > 1 {
        candidates.sort_unstable();
        return Err(table.doubt("id", &candidates));
    }
    table.assign(id, "id");
    Ok(())
}

/// The first column of a table like `Driver,Points`.
fn only_other_column(table: &Table<'_>) -> Option<usize> {
    let is_pair = table.width() == 2 && table.position("points") == Some(1);
    (is_pair && !is_rank(table, 0)).then_some(0)
}

/// The column with a label like `Team Name`, unless one like `Driver`, `First Name` or `Student ID` is beside it.
fn fallback_id(table: &Table<'_>) -> Option<usize> {
    let is_fallback = |position: &usize| table.has_label(*position, FALLBACK_ID_LABELS);
    let is_rival = |&position: &usize| {
        let label = table.header()[position].to_lowercase();
        let may_be_person = label.contains("name") || label.contains("mail") || has_id_label(table, position);
        table.has_label(position, MEMBER_LABELS) || (may_be_person && may_be_id(table, position))
    };
    table
        .unnamed()
        .find(is_fallback)
        .filter(|_| table.unnamed().filter(is_rival).count() == 1)
}

/// Whether the `other` column may identify the participants instead of the column `id`.
fn competes(table: &Table<'_>, id: usize, other: usize, choice: &ColumnChoice) -> bool {
    let rows = table.column(id).count();
    let distinct = count_distinct(table, other);
    let variety = distinct.cmp(&count_distinct(table, id));
    let has_teams = table.position("id") == Some(id) && table.has_label(id, TEAM_LABELS);

    if table.position("id") == Some(id) && !has_teams {
        // In `id,user_id,score`, `id` may only number the rows.
        let is_other_id = table.has_label(id, &["id"])
            && has_id_label(table, other)
            && table.column(id).ne(table.column(other));
        table.column(other).count() == rows && (variety.is_ne() || is_other_id)
    } else if table.has_label(other, TEAM_DETAIL_LABELS) {
        variety.is_gt()
    } else if table.position("name") == Some(other) {
        // In `Team ID,Name`, the name is that of the team. In `Team,Name`, it may be that of a member.
        variety.is_gt() || (table.has_label(id, &["team"]) && !choice.has("name"))
    } else if has_teams && (table.has_label(other, PERSON_LABELS) || table.has_label(other, MEMBER_LABELS)) {
        true
    } else if has_teams && has_id_label(table, other) {
        variety.is_ge()
    } else if !has_teams || has_words(table, other) {
        // A column with an unknown label may have ids. One that follows and tells no more rows apart describes the
        // participant, like the top scorer in a league table.
        variety.is_gt() || (variety.is_eq() && other < id)
    } else {
        // Numbers that tell all rows of a team apart may be those of its members.
        variety.is_gt() && distinct == rows
    }
}

/// Whether the `other` column may be a foreign key to the participants, in a table whose primary key is `id`.
fn may_refer_to_participant(table: &Table<'_>, id: usize, other: usize) -> bool {
    if !table.has_label(other, GROUP_ID_LABELS) {
        return has_id_label(table, other);
    }

    // A group usually describes the participant. But `id,team_id,points` from row 1 may be the results of teams.
    let starts_at_one = table.column(id).next().is_some_and(|first| first == "1");
    starts_at_one && table.position("points").is_some_and(|points| other < points)
}

/// Whether a label is like `Employee ID` or `Start number`.
fn has_id_label(table: &Table<'_>, position: usize) -> bool {
    let label = table.header()[position].replace("Id", " id").to_lowercase();
    let last_word = label
        .split(|c: char| !c.is_alphabetic())
        .rfind(|word| !word.is_empty());
    matches!(last_word, Some("id" | "number" | "no" | "nr" | "bib"))
}

fn may_be_id(table: &Table<'_>, position: usize) -> bool {
    !is_rank(table, position) && !table.has_label(position, OCCASION_LABELS)
}

/// A column without a label, or with one like `#`, counts as one of ranks.
fn is_rank(table: &Table<'_>, position: usize) -> bool {
    table.has_label(position, RANK_LABELS) || table.has_label(position, &[""])
}

fn has_words(table: &Table<'_>, position: usize) -> bool {
    2 * table.column(position).filter(|cell| is_word(cell)).count() > table.column(position).count()
}

/// Whether a cell starts with a letter, unlike a number or a date.
fn is_word(cell: &str) -> bool {
    cell.starts_with(char::is_alphabetic)
}

/// Whether a column has whole numbers in ascending order, as the primary key of a database table does.
fn is_ascending(table: &Table<'_>, position: usize) -> bool {
    let numbers: Option<Vec<u64>> = table.column(position).map(|cell| cell.parse().ok()).collect();
    numbers.is_some_and(|numbers| numbers.is_sorted_by(|one, next| one < next))
}

fn count_distinct(table: &Table<'_>, position: usize) -> usize {
    table.column(position).collect::<HashSet<_>>().len()
}
