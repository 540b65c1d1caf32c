//! The binary as a user runs it: its exit codes, its messages, its reports.

use std::{thread, time::Duration};

use saga::{Backend, Call, Engine, HandlerResult, Saga, Step};
use testkit::{Binary, Scratch};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_saga"));

#[test]
fn the_list_tells_completed_sagas_from_undone_ones_and_names_the_logs() {
    for (refused, expected, other) in [
        ("0%", " completed ", " undone "),
        ("100%", " undone ", " completed "),
    ] {
        let scratch = Scratch::new().unwrap();
        let folder = format!("--folder {}", scratch.path().display());
        let shop = "--customers 10 --items 10 --lost 0 --cancelled 0";
        let ended = BINARY.run(&format!("{folder} {shop} --refused {refused} -n 5 -c 1"));
        assert_eq!(ended.code, Some(0), "{ended:?}");

        let list = BINARY.run(&format!("list {folder}")).stdout;
        assert_eq!(
            (list.matches(expected).count(), list.matches(other).count()),
            (5, 0),
            "{list}"
        );
        BINARY.refuses(
            &format!("list {folder} --log order"),
            2,
            "other logs here: orders",
        );
    }
}

#[test]
fn a_page_on_standard_output_has_the_timeline() {
    let ended = BINARY.run("--requests 300 --concurrency 32 --stuck 10% --quiet --report -");
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    assert_eq!(ended.stdout.matches("<h2>One saga</h2>").count(), 1);
}

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--refused 2", "is not a share"),
        ("--customers 0", "use 1 to"),
        ("--crash-every 5", "use at least 100"),
        ("--virtual-time", "leave it out"),
        ("list --folder /nowhere/at/all", "there is no directory"),
        ("show order-1", "--backend"),
        ("--requests 5 list --folder x", "cannot come before"),
        ("list --folder x --backend redis", "does not go with"),
        ("--folder x --backend Redis", "does not go with --backend redis"),
        ("--backend memory --url redis://127.0.0.1", "does not go with"),
        ("--backend kafkaesque", "one of memory, disk"),
        ("--backend redsi://127.0.0.1", "does not begin with one of"),
        (
            "--backend redis://127.0.0.1 --url redis://127.0.0.1",
            "--url goes only with the name of a server",
        ),
    ] {
        BINARY.refuses(args, 2, why);
    }

    for (feature, is_there) in [
        ("kafka", cfg!(feature = "kafka")),
        ("scylla", cfg!(feature = "scylla")),
    ] {
        if !is_there {
            let why = format!("--features {feature}");
            BINARY.refuses(&format!("--backend {feature}"), 2, &why);
            BINARY.refuses(&format!("list --backend {feature}"), 2, &why);
        }
    }
}

#[test]
fn money_and_stock_add_up_whatever_happens() {
    for flags in [
        "--requests 20k",
        "--requests 20k --refused 30% --lost 20% --cancelled 10% --customers 10 --items 3 --pieces 500",
        "--requests 20k --lost 10% --crash-every 5k --concurrency 50",
        "--requests 2k --stuck 1%",
    ] {
        let (code, report, said) = BINARY.report(flags);
        assert_eq!(code, 0, "{flags}: {said}{report:#}");
        assert!(
            report.count("completed") > 0 && report.count("undone") > 0,
            "{flags}: {report:#}"
        );
        assert_eq!(report.count("failed"), 0, "{flags}: {report:#}");

        assert_eq!(
            report.count("parked") > 0,
            flags.contains("stuck"),
            "{flags}: {report:#}"
        );

        let died = report
            .fact("coordinators that died")
            .is_some_and(|died| died != "0");
        assert_eq!(died, flags.contains("crash"), "{flags}: {report:#}");
    }
}

#[test]
fn runs_that_begin_together_in_a_new_folder_both_hold() {
    let scratch = Scratch::new().unwrap();
    let flags = format!("--folder {} --requests 30", scratch.path().join("new").display());

    thread::scope(|scope| {
        for run in [(); 2].map(|()| scope.spawn(|| BINARY.report(&flags))) {
            let (code, report, said) = run.join().unwrap();
            assert_eq!(code, 0, "{said}{report:#}");
        }
    });
}

#[test]
fn a_shop_in_memory_leaves_that_of_the_directory_alone() {
    let scratch = Scratch::new().unwrap();
    let flags = format!("--folder {} --requests 30 --items 1", scratch.path().display());

    let (code, report, said) = BINARY.report(&format!("{flags} --shop-in-memory"));
    assert_eq!(code, 0, "{said}{report:#}");
    assert_eq!(report["completed"]["count"], 30);
    assert_ne!(report["durability"]["survives"], "nothing");

    // This would be refused if the directory had sold anything.
    assert_eq!(BINARY.report(&format!("{flags} --pieces 3")).0, 0);
}

#[test]
fn a_stock_below_the_sales_of_the_directory_is_refused() {
    let scratch = Scratch::new().unwrap();
    let flags = format!("--folder {} --requests 30 --items 1", scratch.path().display());
    assert_eq!(BINARY.report(&flags).0, 0);

    BINARY.refuses(&format!("{flags} --pieces 3"), 2, "use at least as many");
}

#[test]
fn a_directory_passes_its_checks_with_another_number_of_customers() {
    let scratch = Scratch::new().unwrap();
    let folder = scratch.path().display();

    for customers in ["", "--customers 33333", ""] {
        let (code, report, said) = BINARY.report(&format!("--folder {folder} --requests 30 {customers}"));
        assert_eq!(code, 0, "{said}{report:#}");
    }
}

#[test]
fn interrupt_parks_a_saga_that_another_process_is_running() {
    async fn hang(_: &mut u32, _: &Call) -> HandlerResult {
        std::future::pending().await
    }

    let scratch = Scratch::new().unwrap();
    let folder = scratch.path().display().to_string();
    let service = tokio::runtime::Runtime::new().unwrap();
    let start = async {
        let log = saga::open(&Backend::open(&folder).await?, "orders").await?;
        let builder = Engine::builder(Saga::new([Step::new("ship", hang)]), (), log);
        let engine = builder.lease(Duration::from_hours(1)).build()?;
        engine.start("a", 0).await
    };
    assert!(service.block_on(start).unwrap());

    let flags = format!("a --why 'no courier' --folder {folder}");
    BINARY.refuses(&format!("park {flags}"), 1, "use `interrupt`");
    assert_eq!(BINARY.run(&format!("interrupt {flags}")).code, Some(0));

    let shown = BINARY.run(&format!("show a --folder {folder}")).stdout;
    assert!(shown.contains("ship parked: no courier"), "{shown}");
    BINARY.refuses(&format!("interrupt {flags}"), 1, "already parked");
}

#[test]
fn a_killed_run_is_finished_by_the_next_and_an_operator_decides_about_the_rest() {
    let scratch = Scratch::new().unwrap();
    let folder = format!("--folder {}", scratch.path().display());
    let mut child = BINARY
        .command(&format!("{folder} --requests 1M --concurrency 32"))
        .spawn()
        .unwrap();
    let listed = || BINARY.run(&format!("list {folder} --most 1000"));

    testkit::eventually(Duration::from_secs(30), "some sagas", || {
        listed().stdout.lines().count() > 100
    });
    child.kill().unwrap();
    child.wait().unwrap();

    let page = scratch.path().join("saga.html");
    let flags = format!(
        "{folder} --requests 300 --concurrency 32 --stuck 10% --report {}",
        page.display()
    );
    let (code, report, said) = BINARY.report(&flags);
    assert_eq!(code, 0, "{said}{report:#}");
    assert!(report.count("parked") > 0, "{report:#}");

    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("<h2>One saga</h2>") && page.contains("confirm refused: no courier"));

    let parked = BINARY.run(&format!("list {folder} --parked")).stdout;
    let ids: Vec<&str> = parked.lines().filter(|line| line.contains(" parked ")).collect();
    let [one, two] = [0, 1].map(|index| ids[index].split(' ').next().unwrap());
    let shown = BINARY.run(&format!("show {one} {folder}")).stdout;

    for part in [
        "parked, as confirm refused",
        "charge parked: the bank does not answer",
        "reserve done, charge parked",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }

    assert_eq!(BINARY.run(&format!("retry {one} {folder}")).code, Some(0));

    // No process runs the retried saga, so it can be parked again. It is being undone already.
    let park = format!("park {one} --why 'no bank any more' {folder}");
    assert_eq!(BINARY.run(&park).code, Some(0));
    let shown = BINARY.run(&format!("show {one} {folder}")).stdout;
    assert!(shown.contains("charge parked: no bank any more"), "{shown}");
    BINARY.refuses(&park, 1, "is not waiting for an engine");
    BINARY.refuses(
        &format!("undo {one} --why no {folder}"),
        1,
        "not parked at a step before its pivot",
    );

    BINARY.refuses(
        &format!("resolve {two} --step reserve --why 'no' {folder}"),
        1,
        "parked at charge, not at reserve",
    );

    let resolved = BINARY.run(&format!(
        "resolve {two} --step charge --why 'sent a cheque' {folder}"
    ));
    assert_eq!(resolved.code, Some(0), "{resolved:?}");
    BINARY.refuses(&format!("show nobody {folder}"), 1, "there is no saga nobody");
}

#[test]
fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) = BINARY.report("--requests 2k --refused 50% --lost 0 --cancelled 0");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "sagas");
    assert_eq!(report["work"]["count"], 2_000);

    assert!(
        (0.45..0.55).contains(&report.measure("compensated").unwrap()),
        "{:#}",
        report["measures"]
    );
    assert_eq!(report.measure("parked"), Some(0.0));
}
