//! The scores of a leaderboard: on Redis, and as a message on a bus that keeps its messages.

use leaderboard::{Board, BusBoard, Limits, RedisBoard, Score, Standing};
use pubsub::{Bus, Memory, Message, Topic};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("leaderboard", "fb60be5", &[Medium::Redis], check).written_by(write),
        Kind::new("leaderboard_message", "fb60be5", &[Medium::Files], check_message),
    ]
}

async fn open(location: &Location) -> Result<RedisBoard> {
    Ok(RedisBoard::open(location.redis(), "season-7", 3).await?)
}

const fn score(participant: u32, points: u32) -> Score {
    Score { points, participant }
}

async fn write(location: &Location) -> Result {
    let scores = [
        score(7, 300),
        score(8, 500),
        score(9, 500),
        score(u32::MAX, u32::MAX),
        score(10, 1),
    ];
    open(location).await?.report(&scores).await?;
    Ok(())
}

async fn check(location: &Location) -> Result {
    let board = open(location).await?;
    let leaders = [score(u32::MAX, u32::MAX), score(9, 500), score(8, 500)];
    assert_eq!(board.leaders().await?[..], leaders);
    assert_eq!(board.ranked().await?, 5);
    assert_eq!(board.standing(7).await?, Some(Standing { rank: 4, points: 300 }));

    // Only a higher score replaces a stored one.
    board.report(&[score(7, 200), score(10, 600)]).await?;
    assert_eq!(
        board.standing(7).await?.map(|standing| standing.points),
        Some(300)
    );
    assert_eq!(board.leaders().await?[1], score(10, 600));
    Ok(())
}

async fn check_message(_: &Location) -> Result {
    let (bus, topic) = (Memory::new(), "scores".parse::<Topic>()?);
    let limits = Limits {
        participants: 100,
        highest: 1_000,
        leaders: 3,
    };
    let (board, mut replica) = BusBoard::join(bus.clone(), topic.clone(), limits).await?;

    // The format, the participant and the points.
    let payload = [&[1][..], &7_u32.to_le_bytes(), &300_u32.to_le_bytes()].concat();
    bus.publish(Message::new(&topic, payload)).await?;
    assert_eq!(replica.next().await?, Some(&[score(7, 300)][..]));
    assert!(board.standing(7).await?.is_some());
    Ok(())
}
