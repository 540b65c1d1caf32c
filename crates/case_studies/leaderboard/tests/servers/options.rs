//! Named boards with options, removals and the search: the rules that hold on every storage.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use backends::{ErrorKind, Result};
use leaderboard::{
    Batch, Calendar, DynStore, Entry, Options, Period, Reported, Scoring, Seasons, Settings, Ties, search,
};
use testkit::SplitMix64;

use crate::named::{at, batch, short};

type Boards = Arc<dyn DynStore>;

const DAY: u64 = 86_400;

fn scored(scoring: Scoring) -> Settings {
    Settings {
        scoring,
        ..Settings::default()
    }
}

fn options(decimals: u8, ties: Ties) -> Options {
    let mut options = Options::default();
    options.decimals = decimals;
    options.ties = ties;
    options
}

/// The expected table: the total of each participant, and the number of the entry that reached it.
struct Model {
    scoring: Scoring,
    ties: Ties,
    totals: BTreeMap<String, (i64, u64)>,
    entries: u64,
}

impl Model {
    fn report(&mut self, id: &str, points: i64) {
        self.entries += 1;
        let before = self.totals.get(id).map(|(total, _)| *total);
        let total = match (self.scoring, before) {
            (_, None) => points,
            (Scoring::Sum, Some(before)) => before + points,
            (Scoring::Lowest, Some(before)) => before.min(points),
            (_, Some(before)) => before.max(points),
        };

        if before != Some(total) {
            self.totals.insert(id.to_owned(), (total, self.entries));
        }
    }

    /// Place, rank, id and points.
    fn rows(&self) -> Vec<(u64, u64, &str, i64)> {
        let sign = if self.scoring == Scoring::Lowest { -1 } else { 1 };
        let is_earlier_ahead = self.ties == Ties::Earlier;
        let mut sorted: Vec<_> = self.totals.iter().collect();
        sorted.sort_by_key(|(id, (total, reached))| {
            (Reverse(sign * total), is_earlier_ahead.then_some(*reached), *id)
        });

        let rows = sorted.iter().zip(1..).map(|((id, (total, _)), position)| {
            let better = sorted.partition_point(|(_, (other, _))| sign * other > sign * total) as u64;
            let rank = if is_earlier_ahead { position } else { better + 1 };
            (position, rank, id.as_str(), *total)
        });
        rows.collect()
    }
}

pub(crate) async fn orders(boards: &Boards) -> Result<()> {
    let mut random = SplitMix64(49);
    for (name, scoring, ties) in [
        ("a", Scoring::Lowest, Ties::Shared),
        ("b", Scoring::Lowest, Ties::Earlier),
        ("c", Scoring::Highest, Ties::Earlier),
        ("d", Scoring::Sum, Ties::Earlier),
    ] {
        boards
            .save_with_options(name, &scored(scoring), &options(0, ties), at(0))
            .await?;
        let mut model = Model {
            scoring,
            ties,
            totals: BTreeMap::new(),
            entries: 0,
        };

        // Few different points, so that most are equal; many reports between two reads, and few.
        for reports in [600, 1, 8, 300, 5] {
            let mut points = Batch::default();
            for _ in 0..reports {
                let id = format!("p{}", random.below(300));
                let new = random.below(9) as i64 - 4;
                points.push(Entry {
                    id: &id,
                    points: new,
                    name: None,
                })?;
                model.report(&id, new);
            }
            let _ = boards.report(name, &points, None, at(1)).await?;

            let removed = format!("p{}", random.below(300));
            let existed = boards
                .remove_participant(name, Seasons::At(at(1)), &removed)
                .await?;
            assert_eq!(existed, model.totals.remove(&removed).is_some());

            let expected = model.rows();
            assert_eq!(short(&boards.rows(name, 1, 0, 300).await?), expected, "{name}");
            assert_eq!(short(&boards.rows(name, 1, 77, 9).await?), expected[77..86]);
            assert_eq!(
                short(&boards.around(name, 1, expected[50].2, 2).await?),
                expected[48..53]
            );
        }
    }

    Ok(())
}

pub(crate) async fn fixed_meaning(boards: &Boards) -> Result<()> {
    let sum = scored(Scoring::Sum);
    let cents = options(2, Ties::Shared);
    boards
        .save_with_options("game", &scored(Scoring::Lowest), &Options::default(), at(0))
        .await?;
    assert!(!boards.save_with_options("game", &sum, &cents, at(0)).await?);

    // The refused request is not remembered.
    let error = boards
        .report("game", &batch(&[("ann", 7)]), Some("one"), at(1))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    let mut points = Batch::with_decimals(2);
    points.push(Entry {
        id: "ann",
        points: 958,
        name: None,
    })?;
    assert_eq!(
        boards.report("game", &points, Some("one"), at(1)).await?,
        Reported::Counted(1)
    );

    for (settings, options) in [
        (&sum, &options(1, Ties::Shared)),
        (&sum, &options(2, Ties::Earlier)),
        (&scored(Scoring::Lowest), &cents),
    ] {
        let error = boards
            .save_with_options("game", settings, options, at(2))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    }

    boards
        .save_with_options("game", &scored(Scoring::Highest), &cents, at(2))
        .await?;
    assert_eq!(boards.boards("", 9, at(2)).await?[0].options, cents);
    assert_eq!(short(&boards.rows("game", 1, 0, 9).await?), [(1, 1, "ann", 958)]);

    boards.remove_season("game", 1).await?;
    boards
        .save_with_options("game", &scored(Scoring::Lowest), &Options::default(), at(3))
        .await?;
    assert_eq!(
        boards.board("game", at(3)).await?.unwrap().options,
        Options::default()
    );
    Ok(())
}

/// `at(0)` is 17:00 in Tokyo, so its days end 7 hours later.
pub(crate) async fn calendar_and_removals(boards: &Boards) -> Result<()> {
    let midnight = 7 * 3_600;
    let mut daily = options(0, Ties::Earlier);
    daily.calendar = Some(Calendar::new(Period::Day, "Asia/Tokyo")?);
    boards
        .save_with_options("game", &Settings::default(), &daily, at(0))
        .await?;

    let mut points = batch(&[("ben", 1), ("cem", 2)]);
    points.push(Entry {
        id: "ann",
        points: 3,
        name: Some("Ann"),
    })?;
    for (now, season) in [(midnight - 1, 1), (midnight, 2), (midnight + DAY, 3)] {
        assert_eq!(
            boards.report("game", &points, None, at(now)).await?,
            Reported::Counted(season)
        );
    }

    let now = at(midnight + DAY);
    let board = boards.board("game", now).await?.unwrap();
    assert_eq!(board.options, daily);
    assert_eq!(board.season.ends, Some(at(midnight + 2 * DAY)));

    assert!(
        boards
            .remove_participant("game", Seasons::Number(1), "ben")
            .await?
    );
    assert!(boards.remove_season("game", 2).await?);
    assert!(!boards.remove_season("game", 2).await?);
    assert!(boards.remove_participant("game", Seasons::All, "ann").await?);
    assert!(!boards.remove_participant("game", Seasons::All, "ann").await?);
    assert!(!boards.remove_season("none", 1).await?);

    assert_eq!(short(&boards.rows("game", 1, 0, 9).await?), [(1, 1, "cem", 2)]);
    assert_eq!(short(&boards.rows("game", 2, 0, 9).await?), []);
    assert_eq!(
        short(&boards.rows("game", 3, 0, 9).await?),
        [(1, 1, "cem", 2), (2, 2, "ben", 1)]
    );

    // The name is gone, too.
    let _ = boards.report("game", &batch(&[("ann", 9)]), None, now).await?;
    assert_eq!(boards.rows("game", 3, 0, 1).await?[0].name, None);
    Ok(())
}

pub(crate) async fn searched(boards: &Boards) -> Result<()> {
    boards
        .save_with_options("game", &Settings::default(), &Options::default(), at(0))
        .await?;
    let mut points = Batch::default();
    for position in 1..=2_100 {
        let name = (position % 1_000 == 1).then_some("Jürgen Groß");
        points.push(Entry {
            id: &format!("p{position}"),
            points: -position,
            name,
        })?;
    }
    let _ = boards.report("game", &points, None, at(1)).await?;

    for (text, after, max, places, next) in [
        (" JÜRGEN gross", 0, 9, &[1, 1_001, 2_001][..], None),
        ("ürg", 0, 2, &[1, 1_001], Some(2_000)),
        ("ürg", 2_000, 2, &[2_001], None),
        ("P2100", 0, 9, &[2_100], None),
        ("ann", 0, 9, &[], None),
    ] {
        let matches = search(&**boards, "game", 1, text, after, max).await?;
        let found: Vec<u64> = matches.rows.iter().map(|row| row.position).collect();
        assert_eq!((&found[..], matches.next), (places, next), "{text}");
    }

    Ok(())
}
