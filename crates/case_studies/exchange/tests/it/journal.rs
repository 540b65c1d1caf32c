//! The journal in a file: what a crash, a power cut or an earlier release leaves behind.

use std::{assert_matches, fs, os::unix::fs::PermissionsExt, path::Path};

use backends::{ErrorKind, Result};
use exchange::{
    Command, Exchange, Reply, Side,
    journal::{JournalFile, append_command, header},
};
use testkit::{Scratch, SplitMix64};

use super::engine::{action, setup};

/// Executes random commands, and returns them as the journal has them.
fn trade(exchange: &mut Exchange, random: &mut SplitMix64, commands: usize) -> Vec<u8> {
    let mut journal = Vec::new();
    for _ in 0..commands {
        let trader = random.below(4) as u32;
        let symbol = random.below(3) as u32;
        let number = exchange.last(trader).unwrap().number + 1;
        let resting = exchange
            .book(symbol)
            .unwrap()
            .orders(random.of(&[Side::Buy, Side::Sell]));
        let own: Vec<_> = resting
            .filter(|(_, owner, _)| *owner == trader)
            .map(|(id, ..)| id)
            .collect();

        let command = Command {
            trader,
            number,
            symbol,
            action: action(random, &own),
        };

        assert_matches!(exchange.apply(&command, |_| {}), Reply::New(_));
        append_command(&command, &mut journal);
    }

    journal
}

fn open(path: &Path) -> Result<(JournalFile, Exchange)> {
    JournalFile::open(path, &setup(4), |_| {}).map(|(journal, market)| (journal, market.into_exchange()))
}

#[test]
fn it_continues_from_the_last_complete_record() {
    let directory = Scratch::new().unwrap();
    let mut random = SplitMix64(3);
    let path = directory.path().join("x.journal");
    let (mut journal, mut exchange) = open(&path).unwrap();

    // The length of the file after each record, with the state.
    let mut states = vec![(journal.len(), exchange.state())];
    for commands in [1, 2, 7, 3] {
        journal
            .write(&trade(&mut exchange, &mut random, commands))
            .unwrap();
        states.push((journal.len(), exchange.state()));
    }

    journal.sync().unwrap();

    assert_eq!(
        open(&path).unwrap_err().kind(),
        ErrorKind::Unavailable,
        "one process at a time"
    );

    drop(journal);

    let whole = fs::read(&path).unwrap();
    for len in 0..=whole.len() {
        let complete = states
            .iter()
            .rfind(|(end, _)| *end <= len as u64)
            .unwrap_or(&states[0]);

        // After a power cut, the file may have its new length and not yet its content.
        for zeros in [0, whole.len() - len] {
            fs::write(&path, [&whole[..len], &vec![0; zeros]].concat()).unwrap();
            let (mut journal, exchange) =
                open(&path).unwrap_or_else(|error| panic!("{len} {zeros}: {error}"));
            assert!(exchange.state() == complete.1, "{len} of {} bytes", whole.len());
            assert_eq!(journal.len(), complete.0);

            let mut exchange = exchange;
            journal.write(&trade(&mut exchange, &mut random, 5)).unwrap();
            assert!(journal.replay(|_| {}).unwrap().exchange().state() == exchange.state());
        }
    }

    // What was complete is never dropped silently.
    for at in states[0].0 as usize..states[3].0 as usize {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x20;
        fs::write(&path, damaged).unwrap();
        assert_eq!(open(&path).unwrap_err().kind(), ErrorKind::Corrupt, "byte {at}");
    }
}

#[test]
fn a_journal_of_an_earlier_release_is_continued() {
    let directory = Scratch::new().unwrap();
    let mut random = SplitMix64(4);
    let path = directory.path().join("x.journal");
    let mut exchange = Exchange::new(setup(4)).unwrap();
    let mut old = header(&setup(4));
    old.extend(trade(&mut exchange, &mut random, 100));
    fs::write(&path, &old).unwrap();

    for round in 0..3 {
        let (mut journal, again) = open(&path).unwrap();
        assert!(again.state() == exchange.state(), "{round}");
        journal.write(&trade(&mut exchange, &mut random, 100)).unwrap();
    }

    assert!(fs::read(&path).unwrap().starts_with(&old));
    // Its last command may be incomplete.
    fs::write(&path, &old[..old.len() - 1]).unwrap();
    assert!(open(&path).unwrap().0.truncated_bytes() > 0);
}

#[test]
fn a_snapshot_replaces_what_led_to_it() {
    let directory = Scratch::new().unwrap();
    let mut random = SplitMix64(5);
    let path = directory.path().join("x.journal");
    let (mut journal, mut exchange) = open(&path).unwrap();

    let mut snapshot = 0;
    for round in 0..5 {
        journal.write(&trade(&mut exchange, &mut random, 3_000)).unwrap();
        let market = journal.replay(|_| {}).unwrap();
        let before = journal.len() as usize;
        journal.compact(&market).unwrap();
        snapshot = journal.len() as usize;
        assert!(
            snapshot < before,
            "round {round}: {snapshot} bytes instead of {before}"
        );

        assert_eq!(
            open(&path).unwrap_err().kind(),
            ErrorKind::Unavailable,
            "one process at a time"
        );

        journal.write(&trade(&mut exchange, &mut random, 100)).unwrap();
        drop(journal);

        // What a process leaves that was killed while it wrote a snapshot.
        fs::write(directory.path().join("x.journal.new"), "exchange").unwrap();
        let again;
        (journal, again) = open(&path).unwrap();
        assert!(again.state() == exchange.state(), "round {round}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    drop(journal);

    // A part of a snapshot is no exchange, and neither is a damaged one.
    let whole = fs::read(&path).unwrap();
    let start = header(exchange.setup()).len() + 30;
    for at in (start..snapshot).step_by(211) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x20;
        for bytes in [&whole[..at], &damaged] {
            fs::write(&path, bytes).unwrap();
            assert_eq!(open(&path).unwrap_err().kind(), ErrorKind::Corrupt, "byte {at}");
        }
    }
}

#[test]
fn a_new_journal_is_private_and_an_existing_one_keeps_its_mode() {
    let directory = Scratch::new().unwrap();
    let path = directory.path().join("x.journal");
    let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    let open_and_compact = || {
        let (mut journal, market) = JournalFile::open(&path, &setup(4), |_| {}).unwrap();
        let before = mode();
        journal.compact(&market).unwrap();
        [before, mode()]
    };

    assert_eq!(open_and_compact(), [0o600; 2]);

    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    assert_eq!(open_and_compact(), [0o640; 2]);
}
