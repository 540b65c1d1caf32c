//! Provokes the incident of each rule in `docs/alerts.yml`, after a phase in which no rule may fire.

use std::{env, fs};

use backends::telemetry::metrics_0_25 as metrics;
use metrics_exporter_prometheus::PrometheusBuilder;
use testkit::{Backend, Setup, Suite, Trials, block_on};
use tokio::time;

use self::scrapes::{RULES, Scrapes};

mod durable;
mod requests;
mod scrapes;

struct Incident {
    alert: &'static str,
    provoke: fn(&mut Scrapes),
}

macro_rules! incidents {
    ($($alert:ident: $provoke:path,)*) => {
        vec![$(Incident {
            alert: stringify!($alert),
            provoke: |scrapes| block_on(async {
                time::pause();
                $provoke(scrapes).await;
            }),
        }),*]
    };
}

pub(crate) fn trials() -> Trials {
    let incidents = incidents![
        SagaParked: durable::saga_parked,
        DeadLetters: durable::dead_letters,
        EventStreamParked: durable::event_stream_parked,
        SagaRecordsLost: durable::saga_records_lost,
        EventsLost: durable::events_lost,
        StreamRecordsLost: durable::stream_records_lost,
        NotificationsLost: requests::notifications_lost,
        SubscriptionHasGaps: requests::subscription_has_gaps,
        CacheInvalidationsLost: requests::cache_invalidations_lost,
        StreamBacklogIsOld: durable::stream_backlog_is_old,
        ScheduledJobsAreOverdue: durable::scheduled_jobs_are_overdue,
        EventStreamWaits: durable::event_stream_waits,
        EventReaderLags: durable::event_reader_lags,
        StreamAppendsFail: durable::stream_appends_fail,
        BackendCallsFail: requests::backend_calls_fail,
        RateLimiterStoreFails: requests::rate_limiter_store_fails,
        CircuitStaysOpen: requests::circuit_stays_open,
        ServerErrors: requests::server_errors,
    ];

    let rules = fs::read_to_string(RULES).unwrap();
    let alerts = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    assert!(
        alerts.eq(incidents.iter().map(|incident| incident.alert)),
        "each rule needs an incident"
    );

    let setup = Setup::compiled(|incident: &Incident, promtool| {
        incident
            .record()
            .assert_fires(promtool, &incident.expected_alerts());
        Ok(())
    });
    let suite = Suite::new(incidents, |incident| incident.alert).extended();
    suite.on(Backend::Memory, setup.at(find_promtool())).into()
}

impl Incident {
    fn expected_alerts(&self) -> Vec<&'static str> {
        match self.alert {
            // The hint that expires is also a dead letter.
            "StreamRecordsLost" => vec![self.alert, "DeadLetters"],
            // A job that no worker takes also becomes old.
            "ScheduledJobsAreOverdue" => vec![self.alert, "StreamBacklogIsOld"],
            alert => vec![alert],
        }
    }

    fn record(&self) -> Scrapes {
        let recorder = PrometheusBuilder::new().build_recorder();
        let mut scrapes = Scrapes::new(recorder.handle());

        // A server counts with the recorder of the process, which a local one would hide.
        let _guard = (self.alert != "ServerErrors").then(|| metrics::set_default_local_recorder(&recorder));
        (self.provoke)(&mut scrapes);
        scrapes
    }
}

fn find_promtool() -> Result<String, String> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&path).map(|directory| directory.join("promtool"));

    let found = candidates.find(|program| program.is_file());
    let found = found
        .ok_or("promtool is missing: it comes with Prometheus, and `scripts/test --all` downloads it")?;
    Ok(found.display().to_string())
}
