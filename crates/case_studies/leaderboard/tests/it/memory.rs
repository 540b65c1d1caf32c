//! The board in memory, compared with a sorted list.

use std::{collections::BTreeMap, thread};

use backends::ErrorKind;
use leaderboard::{BusBoard, Leaderboard, Limits, Podium, Rank, Score, Standing};
use service::Update;
use testkit::SplitMix64;

const LIMITS: Limits = Limits {
    participants: 5_000,
    highest: 100_000,
    leaders: 20,
};

/// The expected board: the highest points of each participant, sorted.
#[derive(Default)]
struct Oracle(BTreeMap<u32, u32>);

impl Oracle {
    fn raise(&mut self, score: Score) {
        let points = self.0.entry(score.participant).or_default();
        *points = score.points.max(*points);
    }

    fn sorted(&self) -> Vec<Score> {
        let scores = self.0.iter().map(|(participant, points)| Score {
            points: *points,
            participant: *participant,
        });
        let mut scores: Vec<_> = scores.filter(|score| score.points > 0).collect();
        scores.sort_by(|a, b| b.cmp(a));
        scores
    }

    #[track_caller]
    fn equals(&self, board: &Leaderboard) {
        let sorted = self.sorted();
        assert_eq!(board.leaders(), sorted[..sorted.len().min(LIMITS.leaders)]);
        assert_eq!(board.ranked(), sorted.len() as u64);

        let mut rank = 0;
        for (index, score) in sorted.iter().enumerate() {
            if index == 0 || sorted[index - 1].points > score.points {
                rank = index as u64 + 1;
            }

            assert_eq!(
                board.standing(score.participant),
                Some(Standing {
                    rank,
                    points: score.points
                })
            );
        }
    }
}

fn score(random: &mut SplitMix64, spread: u64) -> Score {
    Score {
        points: random.below(spread) as u32,
        participant: random.below(LIMITS.participants.into()) as u32,
    }
}

#[test]
fn leaders_are_those_of_a_sort_after_every_report() {
    // A small range first, so that many scores are equal.
    for spread in [8, 1_000, 100_001] {
        let board = Leaderboard::new(LIMITS).unwrap();
        let mut oracle = Oracle::default();

        let mut random = SplitMix64(7);
        for _ in 0..1_000 {
            let score = score(&mut random, spread);
            let before = board.leaders();
            let has_changed = board.raise(score).unwrap();
            oracle.raise(score);

            let sorted = oracle.sorted();
            assert_eq!(board.leaders(), sorted[..sorted.len().min(20)], "{score:?}");
            assert_eq!(has_changed, board.leaders() != before, "{score:?}");
        }

        oracle.equals(&board);
    }
}

#[test]
fn reports_of_many_threads_leave_the_same_board_as_a_sort() {
    let board = Leaderboard::new(LIMITS).unwrap();
    let work = |thread: u64| {
        let mut random = SplitMix64(thread);
        let scores: Vec<_> = (0..50_000).map(|_| score(&mut random, 100_001)).collect();
        scores.iter().for_each(|score| _ = board.raise(*score).unwrap());
        scores
    };

    let mut oracle = Oracle::default();
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..4).map(|thread| scope.spawn(move || work(thread))).collect();
        for thread in threads {
            thread
                .join()
                .unwrap()
                .into_iter()
                .for_each(|score| oracle.raise(score));
        }
    });

    oracle.equals(&board);
}

#[test]
fn what_does_not_fit_is_refused_and_changes_nothing() {
    let board = Leaderboard::new(LIMITS).unwrap();
    for score in [
        Score {
            points: 1,
            participant: 5_000,
        },
        Score {
            points: 100_001,
            participant: 0,
        },
    ] {
        assert_eq!(board.raise(score).unwrap_err().kind(), ErrorKind::Invalid);
    }

    // Zero points are not a score.
    assert!(
        !board
            .raise(Score {
                points: 0,
                participant: 1
            })
            .unwrap()
    );

    assert_eq!(
        (board.ranked(), board.standing(1), board.standing(5_000)),
        (0, None, None)
    );

    assert!(
        board
            .raise(Score {
                points: 100_000,
                participant: 4_999
            })
            .unwrap()
    );

    assert_eq!(
        board.standing(4_999),
        Some(Standing {
            rank: 1,
            points: 100_000
        })
    );

    for shape in [
        Limits {
            participants: 0,
            ..LIMITS
        },
        Limits { highest: 0, ..LIMITS },
        Limits {
            highest: u32::MAX,
            ..LIMITS
        },
        Limits { leaders: 0, ..LIMITS },
    ] {
        assert_eq!(
            Leaderboard::new(shape).unwrap_err().kind(),
            ErrorKind::Invalid,
            "{shape:?}"
        );
    }
}

#[tokio::test]
async fn a_follower_of_the_podium_has_the_same_leaders_at_any_pace() {
    let board = Leaderboard::new(LIMITS).unwrap();
    let podium = Podium::default();
    let mut random = SplitMix64(3);
    let mut eager = podium.follow();
    let mut slow = podium.follow();
    let mut of_eager = Vec::new();
    let mut of_slow = Vec::new();

    let take = |news: Update<Vec<Score>, Vec<Rank>>, leaders: &mut Vec<Score>| match news {
        Update::State(state) => *leaders = Vec::clone(&state),
        Update::Change(places) => {
            for index in places.iter() {
                if index.rank == leaders.len() {
                    leaders.push(index.score);
                } else {
                    leaders[index.rank] = index.score;
                }
            }
        }
    };

    let mut changes = 0;
    let mut wholes = 0;
    for round in 0..2_000 {
        let _ = board.raise(score(&mut random, 100_001)).unwrap();
        if !podium.show(board.leaders()).is_empty() {
            let news = eager.next().await.unwrap();
            changes += u32::from(matches!(news, Update::Change(_)));
            take(news, &mut of_eager);
            assert_eq!(of_eager, board.leaders());

            if round % 7 == 0 {
                let news = slow.next().await.unwrap();
                wholes += u32::from(matches!(news, Update::State(_)));
                take(news, &mut of_slow);
                assert_eq!(of_slow, board.leaders());
            }
        }
    }

    assert!(changes > 50 && wholes > 5, "{changes} changes, {wholes} whole");
}

#[tokio::test]
async fn a_replica_has_what_was_reported_on_the_bus() {
    use leaderboard::Board;

    let bus = pubsub::Memory::new();
    let topic: pubsub::Topic = "season".parse().unwrap();
    let (board, mut replica) = BusBoard::join(bus.clone(), topic.clone(), LIMITS).await.unwrap();
    let mut oracle = Oracle::default();

    let mut random = SplitMix64(5);
    for _ in 0..20 {
        let scores: Vec<_> = (0..100).map(|_| score(&mut random, 100_001)).collect();
        board.report(&scores).await.unwrap();
        let heard = replica.next().await.unwrap().unwrap().to_vec();
        assert_eq!(heard, scores);
        heard.iter().for_each(|score| oracle.raise(*score));
    }

    assert_eq!(board.leaders().await.unwrap(), oracle.sorted()[..20]);
    // Foreign messages are reported as errors, and the valid scores of a message count.
    let message = |payload: &'static [u8]| pubsub::Message::new(&topic, payload);
    bus.try_publish(message(b"\x02what?")).unwrap();
    assert_eq!(replica.next().await.unwrap_err().kind(), ErrorKind::Corrupt);
    bus.try_publish(message(b"\x01\xff\xff\xff\xff\x01\0\0\0\x07\0\0\0\xa0\x86\x01\0"))
        .unwrap();
    assert_eq!(replica.next().await.unwrap_err().kind(), ErrorKind::Invalid);

    assert_eq!(
        board.leaders().await.unwrap()[0],
        Score {
            points: 100_000,
            participant: 7
        }
    );

    pubsub::Bus::close(&bus).await.unwrap();
    assert!(replica.next().await.unwrap().is_none());
}
