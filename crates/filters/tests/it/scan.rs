//! Rebuilds from a query.

use filters::{Answer, Error, ErrorKind, Local, Membership, Plan, Result, scan};

use crate::common::hash;

#[tokio::test]
async fn the_query_runs_once_the_rebuild_has_begun() -> Result<()> {
    let filter = Local::builder().build()?;

    // A row is written just after the query has read the table.
    let mut keys = scan(async || {
        filter.announce(&[hash(2)]).await?.settle();
        Ok(vec![hash(1)])
    });
    filter.rebuild(Plan::for_rate(100, 0.001)?, &mut keys).await?;

    let answers = filter.check(&[hash(1), hash(2), hash(3)]).await?;
    assert_eq!(answers, [Answer::Maybe, Answer::Maybe, Answer::Absent]);
    Ok(())
}

#[tokio::test]
async fn a_used_scan_is_not_taken_for_an_empty_table() -> Result<()> {
    let plan = Plan::for_rate(100, 0.001)?;

    for rows in [Ok(vec![hash(1)]), Err(Error::transient("down"))] {
        let filter = Local::builder().build()?;
        let mut keys = scan(async || rows.clone());
        assert_eq!(filter.rebuild(plan, &mut keys).await.is_ok(), rows.is_ok());

        let again = filter.rebuild(plan, &mut keys).await;
        assert_eq!(again.map_err(|error| error.kind()), Err(ErrorKind::Invalid));
        assert_eq!(filter.answer(hash(1)), Answer::Maybe);
    }
    Ok(())
}
