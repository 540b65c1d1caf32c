//! Members of a group that join and leave.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    assert_matches,
    collections::{HashMap, HashSet},
    env,
    io::{BufRead, BufReader, Write, stdout},
    process::{Child, Command, ExitCode, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use pubsub::{
    Acks, Bus, Cause, Event, KafkaBus, Message, Options, Overflow, Subscription, kafka::KafkaBuilder,
};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    client::DefaultClientContext,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
};
use testkit::{Failed, eventually, unique};
use tokio::{
    runtime::Handle,
    task::block_in_place,
    time::{Instant, timeout},
};

use super::{
    brokers::{TIMEOUT, connect},
    clean::{clean, client},
    records::receive,
};

/// The environment variable that makes a process a member. It holds the address of the brokers and the
/// prefix.
const PART: &str = "PUBSUB_TEST_PART";
/// The default for `PUBSUB_KILLS`, the number of members to kill.
const KILLS: usize = 3;
const CAPACITY: usize = 100;

fn builder(prefix: &str) -> KafkaBuilder {
    KafkaBus::builder()
        .prefix(prefix)
        .partitions(3)
        .session(Duration::from_secs(6))
}

async fn join(bus: &KafkaBus) -> Result<Subscription, Failed> {
    let options = Options::new()
        .group("workers")
        .overflow(Overflow::Block)
        .capacity(CAPACITY);
    Ok(bus.subscribe(&"numbers.*".parse()?, options).await?)
}

async fn publish(bus: &KafkaBus, number: usize) -> Result<(), Failed> {
    let message = Message::new(&"numbers.x".parse()?, number.to_string()).with_key(number.to_string());
    Ok(bus.publish(message).await?)
}

/// Runs a member process. It prints each number before it requests the next one.
pub(crate) fn part() -> Option<ExitCode> {
    let part = env::var(PART).ok()?;
    let (url, prefix) = part.split_once(' ').unwrap();

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();

    runtime.block_on(async {
        let bus = connect(url, builder(prefix)).await.unwrap();
        let mut numbers = join(&bus).await.unwrap();
        while let Some(Event::Message(number)) = numbers.next().await {
            let line = [number.payload(), &b"\n"[..]].concat();
            stdout().write_all(&line).unwrap();
            stdout().flush().unwrap();
        }
    });

    Some(ExitCode::SUCCESS)
}

/// How often each number was handled by any member.
type Handled = Arc<Mutex<HashMap<usize, usize>>>;

struct Member {
    process: Child,
    handled: Arc<Mutex<usize>>,
}

impl Member {
    fn start(url: &str, prefix: &str, all: &Handled) -> Result<Self, Failed> {
        let mut command = Command::new(env::current_exe()?);
        let mut process = command
            .env(PART, format!("{url} {prefix}"))
            .stdout(Stdio::piped())
            .spawn()?;
        let lines = BufReader::new(process.stdout.take().ok_or("no output")?).lines();
        let handled = Arc::<Mutex<usize>>::default();
        let mine = Arc::clone(&handled);

        let all = Arc::clone(all);
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                *all.lock().unwrap().entry(line.parse().unwrap()).or_default() += 1;
                *mine.lock().unwrap() += 1;
            }
        });

        Ok(Self { process, handled })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Once a group has a member, no other consumer can set its start.
pub(crate) async fn a_group_begins_once(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix)).await?;
    let mut position = TopicPartitionList::new();
    position.add_partition_offset(&format!("{prefix}numbers"), 0, Offset::Offset(7))?;

    // This consumer has no subscription, like one that is about to be the first member.
    let other: BaseConsumer = client(url)
        .set("group.id", format!("{prefix}workers/numbers.*"))
        .create()?;
    publish(&bus, 0).await?;
    block_in_place(|| other.committed_offsets(position.clone(), TIMEOUT))?;

    let member = join(&bus).await?;
    assert!(block_in_place(|| other.commit(&position, CommitMode::Sync)).is_err());
    drop(member);
    bus.close().await?;
    clean(url, &prefix).await
}

pub(crate) async fn an_existing_group_is_taken_over_by_its_id(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix).partitions(1)).await?;
    for number in 0..3 {
        publish(&bus, number).await?;
    }

    // The metadata of the former consumer looks like a number, but is no id of a topic.
    let id = unique("billing");
    let former: BaseConsumer = client(url).set("group.id", &id).create()?;
    let mut offsets = TopicPartitionList::new();
    let mut offset = offsets.add_partition(&format!("{prefix}numbers"), 0);
    offset.set_offset(Offset::Offset(2))?;
    offset.set_metadata("2024");
    block_in_place(|| former.commit(&offsets, CommitMode::Sync))?;

    let pattern = "numbers.*".parse()?;
    let (successor, new) = tokio::join!(
        bus.subscribe(&pattern, Options::new().group_id(&*id)),
        bus.subscribe(&pattern, Options::new().group(&*id)),
    );
    let (mut successor, mut new) = (successor?, new?);
    publish(&bus, 3).await?;
    assert_eq!(receive(&mut successor).await?.payload(), "2");
    assert_eq!(receive(&mut new).await?.payload(), "3");

    drop((successor, new));
    bus.close().await?;
    clean(url, &prefix).await
}

/// A group that was there before its topic has offsets as soon as a message arrives. Otherwise, a member that
/// joins while the first one leaves would take the group for a new one, and start behind its messages.
pub(crate) async fn a_group_has_offsets_from_its_first_message_on(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix).partitions(1)).await?;
    let other: BaseConsumer = client(url)
        .set("group.id", format!("{prefix}workers/numbers.*"))
        .create()?;
    let mut member = join(&bus).await?;

    publish(&bus, 0).await?;
    receive(&mut member).await?;
    let mut position = TopicPartitionList::new();
    position.add_partition(&format!("{prefix}numbers"), 0);

    let committed = block_in_place(|| other.committed_offsets(position, TIMEOUT))?;
    assert_ne!(committed.elements()[0].offset(), Offset::Invalid);
    drop(member);
    bus.close().await?;
    clean(url, &prefix).await
}

/// Partitions for which a group has acknowledged nothing yet are also read from their beginning.
pub(crate) async fn a_group_that_was_away_misses_nothing(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix)).await?;

    let join = async || {
        let options = Options::new().group("workers").acks(Acks::Manual);
        bus.subscribe(&"*.x".parse()?, options).await
    };

    let mut member = join().await?;
    publish(&bus, 0).await?;
    receive(&mut member).await?.ack();
    drop(member);

    for number in 1..=20 {
        publish(&bus, number).await?;
    }

    let mut member = join().await?;
    let mut got = HashSet::new();
    while got.len() < 20 {
        let message = receive(&mut member).await?;
        got.insert(str::from_utf8(message.payload())?.parse::<usize>()?);
        message.ack();
    }

    assert_eq!(got, (1..=20).collect());
    drop(member);
    bus.close().await?;
    clean(url, &prefix).await
}

pub(crate) async fn partitions_that_a_full_member_gave_up_are_read_when_they_return(
    url: &str,
) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix)).await?;
    let mut slow = join(&bus).await?;
    // More than fits into the subscription, together with one poll.
    let backlog = 4 * CAPACITY;
    for number in 0..backlog {
        publish(&bus, number).await?;
    }
    let is_full = || bus.stats().records > CAPACITY as u64;
    block_in_place(|| eventually(TIMEOUT, "the member is full", is_full));

    // A full member takes a record every second, until it pauses its partitions.
    let mut last_change = (0, Instant::now());
    let is_paused = || {
        let records = bus.stats().records;
        if records != last_change.0 {
            last_change = (records, Instant::now());
        }
        last_change.1.elapsed() > Duration::from_secs(3)
    };
    block_in_place(|| eventually(TIMEOUT, "the member pauses", is_paused));
    assert!(
        bus.stats().records < backlog as u64,
        "the rest waits on the brokers"
    );

    let mut other = join(&bus).await?;
    let mut received = HashSet::from([receive(&mut other).await?.payload().clone()]);

    // The stall ends while the other member still has its share.
    block_in_place(|| {
        eventually(TIMEOUT, "the backlog is handled", || {
            while let Some(Event::Message(message)) = slow.try_next().or_else(|| other.try_next()) {
                received.insert(message.payload().clone());
            }
            received.len() == backlog
        });
    });
    drop(other);

    let total = backlog + 30;
    for number in backlog..total {
        publish(&bus, number).await?;
    }
    while received.len() < total {
        received.insert(receive(&mut slow).await?.payload().clone());
    }

    drop(slow);
    bus.close().await?;
    clean(url, &prefix).await
}

/// The topic deletes messages before a group has read them.
pub(crate) async fn what_is_deleted_before_a_group_reads_it_is_told(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix).partitions(1)).await?;
    publish(&bus, 0).await?;

    let mut member = join(&bus).await?;
    publish(&bus, 1).await?;
    receive(&mut member).await?;
    drop(member);

    for number in 2..20 {
        publish(&bus, number).await?;
    }

    let admin: AdminClient<DefaultClientContext> = client(url).create()?;
    let mut records = TopicPartitionList::new();
    records.add_partition_offset(&format!("{prefix}numbers"), 0, Offset::Offset(10))?;
    admin.delete_records(&records, &AdminOptions::new()).await?;

    let mut member = join(&bus).await?;
    let gap = timeout(TIMEOUT, member.next()).await?;
    assert_matches!(gap, Some(Event::Gap(Cause::Expired)));
    assert_eq!(receive(&mut member).await?.payload(), "10");
    drop(member);
    bus.close().await?;
    clean(url, &prefix).await
}

/// A bus is closed while a member works and has more messages waiting. The member receives no more of them;
/// they are left to other members.
pub(crate) async fn a_closed_bus_hands_out_no_more_jobs(url: &str) -> Result<(), Failed> {
    const COUNT: usize = 20;

    let prefix = format!("{}.", unique("members"));
    let brief = builder(&prefix).drain(Duration::from_millis(200));
    let bus = connect(url, brief).await?;
    let other = connect(url, builder(&prefix)).await?;
    publish(&other, 0).await?;

    let mut member = join(&bus).await?;
    for number in 0..COUNT {
        publish(&other, number).await?;
    }

    let taken = receive(&mut member).await?;
    // All other messages have arrived in this process as well.
    block_in_place(|| eventually(TIMEOUT, "what waits", || bus.stats().records as usize >= COUNT));
    bus.close().await?;

    let next = member.next().await;
    assert_matches!(next, Some(Event::Closed), "{next:?} behind {taken:?}");

    let mut member = join(&other).await?;
    let mut got = HashSet::new();
    while got.len() < COUNT {
        let number = receive(&mut member).await?;
        assert!(got.insert(number.payload().clone()), "{number:?} came twice");
    }

    drop(member);
    other.close().await?;
    clean(url, &prefix).await
}

/// A member may be silent for longer than the default limit of the driver.
pub(crate) async fn a_member_may_be_silent_for_long(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix).session(Duration::from_secs(1_000))).await?;
    publish(&bus, 0).await?;

    let mut member = join(&bus).await?;
    publish(&bus, 1).await?;
    receive(&mut member).await?;
    bus.close().await?;
    clean(url, &prefix).await
}

/// Members are killed one after the other while they work. Every number is handled, and few are handled
/// twice.
pub(crate) async fn a_killed_member_loses_nothing(url: &str) -> Result<(), Failed> {
    let kills =
        env::var("PUBSUB_KILLS").map_or(KILLS, |kills| kills.parse().expect("PUBSUB_KILLS is a number"));
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix)).await?;

    // The group starts after the first number.
    publish(&bus, 0).await?;
    drop(join(&bus).await?);
    let is_over = Arc::new(AtomicBool::new(false));

    let publishing = {
        let bus = bus.clone();
        let is_over = Arc::clone(&is_over);

        tokio::spawn(async move {
            let mut count = 1;
            while !is_over.load(Ordering::Relaxed) {
                publish(&bus, count).await?;
                count += 1;
            }
            Ok::<_, Failed>(count)
        })
    };

    let handled = Handled::default();
    let mut members = vec![
        Member::start(url, &prefix, &handled)?,
        Member::start(url, &prefix, &handled)?,
    ];

    for kill in 0..kills {
        let victim = members.remove(0);
        block_in_place(|| {
            // The member has begun to work. Some are killed early, others late.
            let wanted = 1 + kill * 37 % 200;
            eventually(TIMEOUT, "a member at work", || {
                *victim.handled.lock().unwrap() >= wanted
            });
        });

        drop(victim);
        members.push(Member::start(url, &prefix, &handled)?);
    }

    is_over.store(true, Ordering::Relaxed);
    let count = publishing.await??;

    block_in_place(|| {
        eventually(TIMEOUT, "every number", || {
            handled.lock().unwrap().len() == count - 1
        });
    });

    drop(members);
    let twice: usize = handled.lock().unwrap().values().map(|times| times - 1).sum();
    assert!(
        twice <= 2 * CAPACITY * kills,
        "{twice} of {count} numbers came again after {kills} kills"
    );
    bus.close().await?;
    clean(url, &prefix).await
}

/// Partitions move to another member under load, and no number is handled twice.
pub(crate) async fn a_member_that_joins_takes_over_without_repeating(url: &str) -> Result<(), Failed> {
    const COUNT: usize = 3_000;

    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix)).await?;
    let other = connect(url, builder(&prefix)).await?;
    let mut first = join(&bus).await?;

    let publishing = bus.clone();
    let publishing = tokio::spawn(async move {
        for number in 0..COUNT {
            publish(&publishing, number).await?;
        }
        Ok::<_, Failed>(())
    });

    let mut handled = Vec::new();
    for _ in 0..100 {
        handled.push(receive(&mut first).await?);
    }

    let mut second = join(&other).await?;
    // Continue until both members work.
    let mut seconds = 0;
    while seconds < 100 {
        let event = tokio::select! {
            // The first member is polled each time, so it has acknowledged all its messages.
            biased;
            event = first.next() => event,
            event = second.next() => { seconds += 1; event }
        };
        handled.extend(event.and_then(Event::message));
    }

    drop(first);
    while handled.len() < COUNT {
        handled.push(receive(&mut second).await?);
    }

    publishing.await??;
    let mut numbers: Vec<usize> = handled
        .iter()
        .map(|number| String::from_utf8_lossy(number.payload()).parse())
        .collect::<Result<_, _>>()?;

    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..COUNT), "some came twice");
    bus.close().await?;
    other.close().await?;
    clean(url, &prefix).await
}

/// No message is lost while the member waits, so it gets no gap.
pub(crate) async fn a_group_with_another_assignor_fails_health_until_it_is_free(
    url: &str,
) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("members"));
    let bus = connect(url, builder(&prefix).partitions(1)).await?;
    publish(&bus, 0).await?;

    let id = unique("billing");
    let topic = format!("{prefix}numbers");
    let mut config = client(url);
    config.set("group.id", &id).set("enable.auto.commit", "false");
    let former: BaseConsumer = config.set("partition.assignment.strategy", "range").create()?;
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(&topic, 0, Offset::Offset(0))?;
    block_in_place(|| former.commit(&offsets, CommitMode::Sync))?;
    former.subscribe(&[&topic])?;
    let has_read = || matches!(former.poll(Duration::from_millis(100)), Some(Ok(_)));
    block_in_place(|| eventually(TIMEOUT, "the former consumer reads", has_read));

    let mut member = bus
        .subscribe(&"numbers.*".parse()?, Options::new().group_id(&*id))
        .await?;
    block_in_place(|| {
        eventually(TIMEOUT, "the refusal", || {
            let health = Handle::current().block_on(bus.health());
            health.is_err_and(|error| error.kind() == pubsub::ErrorKind::Conflict)
        });
        drop(former);
    });

    assert_eq!(receive(&mut member).await?.payload(), "0");
    drop(member);
    bus.close().await?;
    clean(url, &prefix).await
}
