//! Measures how long an update takes to reach an open page.
//!
//! Each list of leaders that is shown is a *board*, and has a number, which the page gets among its figures.
//! Whatever is new on a board happened after the previous one was read. So the time from that read until a
//! page has the board is an upper bound for each of its updates.

use std::collections::VecDeque;

use bench::Stage;
use clock::Time;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

/// The label of the figure that has the number of the board.
pub(crate) const BOARD_NUMBER_LABEL: &str = "Boards shown";
/// The number of boards by which a page may be behind and still be timed.
const MAX_RECENT_BOARDS: usize = 4_096;

pub(crate) struct PageTimes {
    /// The numbers of the latest boards, without a gap, each with the time of the read before it.
    recent_boards: Mutex<VecDeque<(u64, Time)>>,
    /// The histogram of the measured times.
    pub(crate) to_page: Stage,
    /// The number of the last board, once the run is over.
    pub(crate) last_board: watch::Sender<Option<u64>>,
}

impl PageTimes {
    pub(crate) fn new() -> Self {
        Self {
            recent_boards: Mutex::default(),
            // Every arrival is timed, without sampling.
            to_page: Stage::new(1),
            last_board: watch::Sender::new(None),
        }
    }

    /// Records that the next board is about to be sent to the pages.
    pub(crate) fn record_board(&self, number: u64, previous_read: Time) {
        let mut boards = self.recent_boards.lock();
        boards.push_back((number, previous_read));
        if boards.len() > MAX_RECENT_BOARDS {
            boards.pop_front();
        }
    }

    /// Records that a page got a board with these figures; returns the number of the board.
    pub(crate) fn record_arrival(&self, figures: &Value) -> Option<u64> {
        let number = board_number(figures);
        let start = number.and_then(|number| self.read_before(number));
        // This records the time from `start` until now, or nothing for `None`.
        self.to_page.end(start);
        number
    }

    /// The time of the read before the board with this number, if that board is a recent one.
    fn read_before(&self, number: u64) -> Option<Time> {
        let boards = self.recent_boards.lock();
        let (oldest, _) = boards.front()?;
        let (_, time) = boards.get(number.checked_sub(*oldest)? as usize)?;
        Some(*time)
    }
}

/// Finds the number among figures, each of which is a label and a text such as `1,234`.
fn board_number(figures: &Value) -> Option<u64> {
    let figure = figures
        .as_array()?
        .iter()
        .find(|figure| figure[0] == BOARD_NUMBER_LABEL)?;
    figure[1].as_str()?.replace(',', "").parse().ok()
}
