//! Writers, readers, scans and restarts in seeded random orders. No row of the database is ever denied.

use std::collections::BTreeMap;

use clock::ManualClock;
use filters::{Announced, Answer, Kind, Local, Membership, Plan, Result, Scan, backend::BoxFuture};
use testkit::{Scratch, SplitMix64};

use super::{KINDS, plan};
use crate::common::hash;

/// The number of batches in a scan.
const BATCHES: u64 = 10;

/// A database that applies some writes late, with a filter in front of it.
struct World {
    filter: Local,
    random: SplitMix64,
    /// The maximum number of rows.
    most: u64,
    /// The existing rows.
    rows: BTreeMap<u64, ()>,
    /// Announced writes that are not finished.
    writing: Vec<(u64, Announced)>,
    /// Abandoned writes, which the database may still apply.
    lost: Vec<u64>,
    /// The fault of the service.
    fault: Fault,
}

/// Mistakes that a service can make.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// Writes a row before it announces the key.
    WriteFirst,
    /// Settles writes whose outcome is unknown.
    SettleDoubts,
}

impl World {
    fn new(seed: u64, most: u64, filter: Local, fault: Fault) -> Self {
        let rows = BTreeMap::new();
        let writing = Vec::new();
        let lost = Vec::new();

        Self {
            filter,
            random: SplitMix64(seed),
            most,
            rows,
            writing,
            lost,
            fault,
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }

    /// Runs a random operation, then checks all rows. Returns `false` if one was denied.
    async fn step(&mut self) -> bool {
        match self.below(8) {
            0..=2 => {
                let row = self.below(self.most);
                if self.fault == Fault::WriteFirst && self.below(2) == 0 {
                    self.rows.insert(row, ());
                    if !self.consistent() {
                        return false;
                    }
                }

                let announced = self.filter.announce(&[hash(row)]).await.expect("an announcement");
                self.writing.push((row, announced));
            }
            3 | 4 if !self.writing.is_empty() => {
                let which = self.below(self.writing.len() as u64) as usize;
                let (row, announced) = self.writing.swap_remove(which);

                match self.below(3) {
                    0 => {
                        // A timeout: the database may still apply the write.
                        self.lost.push(row);

                        if self.fault == Fault::SettleDoubts {
                            announced.settle();
                        } else {
                            drop(announced);
                        }
                    }
                    _ => {
                        self.rows.insert(row, ());
                        announced.settle();
                    }
                }
            }
            5 if !self.lost.is_empty() => {
                let which = self.below(self.lost.len() as u64) as usize;
                let row = self.lost.swap_remove(which);
                self.rows.insert(row, ());
            }
            6 => {
                let row = self.below(self.most);
                self.rows.remove(&row);
            }
            _ => {}
        }

        self.consistent()
    }

    fn consistent(&self) -> bool {
        self.rows
            .keys()
            .all(|row| self.filter.answer(hash(*row)) == Answer::Maybe)
    }
}

/// Reads the rows in batches, with other operations in between.
struct Reading<'a> {
    world: &'a mut World,
    from: u64,
    fine: bool,
}

impl Scan for Reading<'_> {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            for _ in 0..self.world.below(6) {
                self.fine &= self.world.step().await;
            }

            let most = self.world.most;
            if self.from >= most {
                return Ok(false);
            }

            let end = self.from + most.div_ceil(BATCHES);
            hashes.extend(self.world.rows.range(self.from..end).map(|(row, ())| hash(*row)));

            // A batch without rows would end the scan, so add an absent key, which does no harm.
            hashes.push(hash(most + self.from));
            self.from = end;

            for _ in 0..self.world.below(6) {
                self.fine &= self.world.step().await;
            }
            Ok(true)
        })
    }
}

/// Returns whether none of up to `most` rows was ever denied.
async fn run(seed: u64, kind: Kind, most: u64, fault: Fault) -> bool {
    let filter = Local::builder()
        .kind(kind)
        .clock(ManualClock::new())
        .build()
        .expect("a filter");

    let mut world = World::new(seed, most, filter, fault);
    for _ in 0..6 {
        if !rebuilt(&mut world, plan(most)).await {
            return false;
        }
    }

    true
}

async fn rebuilt(world: &mut World, plan: Plan) -> bool {
    for _ in 0..world.below(10) {
        if !world.step().await {
            return false;
        }
    }

    let filter = world.filter.clone();
    let mut reading = Reading {
        world,
        from: 0,
        fine: true,
    };

    filter.rebuild(plan, &mut reading).await.expect("a rebuild");
    reading.fine && world.consistent()
}

/// Runs a series of processes that are killed, each with different settings.
async fn lives(seed: u64, most: u64) -> bool {
    let scratch = Scratch::new().expect("a directory");
    let mut random = SplitMix64(!seed);
    let mut life = || {
        let builder = Local::builder()
            .kind(random.of(&KINDS))
            .late_keys(1 + random.below(40));
        builder.directory(scratch.path()).build().expect("a filter")
    };

    let mut world = World::new(seed, most, life(), Fault::None);
    for _ in 0..8 {
        // Use overfull filters, which report many absent keys as present.
        if !rebuilt(&mut world, Plan::for_bits(most, 2.0).expect("a plan")).await {
            return false;
        }

        for _ in 0..world.below(30) {
            if !world.step().await {
                return false;
            }
        }

        if world.below(2) == 0 {
            // The database may still apply the writes of this process.
            let lost: Vec<u64> = world.writing.drain(..).map(|(row, _)| row).collect();
            world.lost.extend(lost);
            world.filter = Local::builder().build().expect("a filter");
            world.filter = life();

            if !world.consistent() {
                return false;
            }
        }
    }

    true
}

#[tokio::test]
async fn no_row_is_ever_denied() {
    for kind in KINDS {
        for seed in 0..300 {
            assert!(run(seed, kind, 200, Fault::None).await, "{kind}, seed {seed}");
        }
    }
}

#[tokio::test]
async fn no_row_is_denied_by_the_next_process() {
    for seed in 0..25 {
        for most in [12, 200] {
            assert!(lives(seed, most).await, "{most} rows, seed {seed}");
        }
    }
}

#[tokio::test]
async fn services_that_break_the_order_are_found() {
    for fault in [Fault::WriteFirst, Fault::SettleDoubts] {
        let mut denied = 0;
        for seed in 0..300 {
            denied += u32::from(!run(seed, Kind::Bloom, 200, fault).await);
        }
        assert!(denied > 30, "{fault:?}: {denied} of 300");
    }
}
