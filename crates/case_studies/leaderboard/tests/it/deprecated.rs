//! The former names keep working.

#![expect(deprecated, reason = "they are what is tested")]

use leaderboard::{Batch, HIGHEST_TOTAL, Leaderboard, MAX_POINTS, Shape};

#[test]
fn former_names_stand_for_the_present_ones() {
    Leaderboard::new(Shape {
        participants: 1,
        highest: 1,
        leaders: 1,
    })
    .unwrap();
    assert_eq!((HIGHEST_TOTAL, Batch::MOST), (MAX_POINTS, Batch::MAX_LEN));
    assert!(!leaderboard::Capability::new("own").durable);
}
