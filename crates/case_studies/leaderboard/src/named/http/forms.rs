//! The forms of the pages. They work without JavaScript too.

use maud::{Html, html};
use service::page::key_field;

use super::format::plain_points;
use crate::BoardInfo;

/// The fields of [`new_board`].
pub(super) const NEW_BOARD_FIELDS: [&str; 8] = [
    "name",
    "title",
    "scoring",
    "decimals",
    "ties",
    "length",
    "time_zone",
    service::page::KEY_FIELD,
];

pub(super) fn new_board() -> Html {
    html! {
        form.card #create method="post" action="./" {
            h2 { "New board" }
            (key_field())
            label for="name" { "Name in the URL" }
            input #name name="name" required pattern=r"[A-Za-z0-9][A-Za-z0-9._\-]*" autocomplete="off";
            label for="title" { "Title" }
            input #title name="title" autocomplete="off";
            label for="scoring" { "Points of a participant" }
            select #scoring name="scoring" {
                option value="highest" { "the highest count" }
                option value="lowest" { "the lowest count, and win" }
                option value="sum" { "are added up" }
            }
            label for="decimals" { "Decimals" }
            input #decimals name="decimals" type="number" min="0" max="6" value="0";
            label for="ties" { "Equal points" }
            select #ties name="ties" {
                option value="shared" { "share a rank" }
                option value="earlier" { "the earlier are ahead" }
            }
            label for="length" { "Seasons" }
            select #length name="length" {
                option value="" { "have no end" }
                option value="day" { "end at midnight" }
                option value="week" { "end with each Sunday" }
                option value="month" { "end with each month" }
                option value="year" { "end with each year" }
                option value="86400" { "last 24 hours" }
                option value="604800" { "last 7 days" }
                option value="2592000" { "last 30 days" }
            }
            label for="time_zone" { "Time zone, for seasons by the calendar" }
            input #time_zone name="time_zone" value="UTC" autocomplete="off";
            p { button { "Create" } }
        }
    }
}

pub(super) fn report(board: &BoardInfo) -> Html {
    // The smallest amount that the board stores, such as 0.01.
    let step = plain_points(1, board.options.decimals);

    html! {
        form.card #report method="post" action={ "boards/" (board.name) "/points" }
            data-done="Reported {points} points for {id}." {
            h2 { "Report points" }
            (key_field())
            label for="id" { "Id" }
            input #id name="id" required autocomplete="off";
            label for="points" { "Points" }
            input #points name="points" type="number" step=(step) required;
            label for="shown" { "Name" }
            input #shown name="name" autocomplete="off";
            p { button { "Report" } }
        }
    }
}

pub(super) fn end_season(board: &BoardInfo) -> Html {
    html! {
        form.card #end method="post" action={ "boards/" (board.name) "/seasons/" (board.season.number) "/end" }
            data-done="The season has ended, and its table is final." {
            h2 { "End the season" }
            (key_field())
            label { input type="checkbox" required; " Make its table final, and start an empty one" }
            p { button.quiet { "End it now" } }
        }
    }
}
