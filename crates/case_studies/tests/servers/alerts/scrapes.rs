//! Records what Prometheus would scrape, and lets `promtool` evaluate the rules on it.

use std::{collections::BTreeSet, fs, process::Command, time::Duration};

use metrics_exporter_prometheus::PrometheusHandle;
use serde_json::json;
use testkit::Scratch;
use tokio::time::sleep;

pub(super) const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/alerts.yml");
pub(super) const MINUTE: Duration = Duration::from_mins(1);
/// Each phase is longer than any rule waits.
const PHASE_MINUTES: usize = 20;

/// One scrape for each minute of a healthy phase, and then of an incident.
pub(super) struct Scrapes {
    handle: PrometheusHandle,
    texts: Vec<String>,
}

impl Scrapes {
    pub(super) const fn new(handle: PrometheusHandle) -> Self {
        Self {
            handle,
            texts: Vec::new(),
        }
    }

    /// Lets a phase pass on the paused clock.
    pub(super) async fn phase(&mut self) {
        self.phase_with(async || ()).await;
    }

    /// Lets a phase pass, with `traffic` in each minute.
    pub(super) async fn phase_with(&mut self, mut traffic: impl AsyncFnMut()) {
        for _ in 0..PHASE_MINUTES {
            traffic().await;
            sleep(MINUTE).await;
            self.texts.push(self.handle.render());
        }
    }

    /// Adds a phase in which every scrape has this text.
    pub(super) fn phase_of(&mut self, text: &str) {
        self.texts.extend([text; PHASE_MINUTES].map(str::to_owned));
    }

    /// Checks that no rule fires in the first phase, and that only `alerts` fire in the second.
    pub(super) fn assert_fires(&self, promtool: &str, alerts: &[&str]) {
        assert_eq!(self.texts.len(), 2 * PHASE_MINUTES);
        self.assert_help_texts();

        let fired = r#"group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))"#;
        let sample = |alert| json!({ "labels": format!(r#"{{alertname="{alert}"}}"#), "value": 1 });
        let checks = json!([
            { "expr": fired, "eval_time": format!("{}m", PHASE_MINUTES - 1), "exp_samples": [] },
            {
                "expr": fired,
                "eval_time": format!("{}m", self.texts.len() - 1),
                "exp_samples": alerts.iter().map(sample).collect::<Vec<_>>(),
            },
        ]);
        let test = json!({
            "rule_files": [RULES],
            "tests": [{ "interval": "1m", "input_series": self.series(), "promql_expr_test": checks }],
        });

        // JSON is also YAML.
        let scratch = Scratch::new().unwrap();
        let path = scratch.path().join("test.yml");
        fs::write(&path, test.to_string()).unwrap();

        let output = Command::new(promtool)
            .args(["test", "rules"])
            .arg(path)
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            output.status.success(),
            "{report}\n{}",
            self.texts.last().unwrap()
        );
    }

    fn assert_help_texts(&self) {
        let text = self.texts.last().unwrap();
        for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            let (metric, _) = line.split_once(' ').unwrap();
            assert!(
                text.contains(&format!("# HELP {metric} ")),
                "{metric} has no help text"
            );
        }
    }

    /// Each series with its values. `_` stands for a scrape in which it did not exist yet.
    fn series(&self) -> Vec<serde_json::Value> {
        let names: BTreeSet<_> = samples(self.texts.last().unwrap())
            .map(|(name, _)| name)
            .collect();

        let with_values = |name: &str| {
            let values = self.texts.iter().map(|text| {
                let sample = samples(text).find(|(other, _)| *other == name);
                sample.map_or("_", |(_, value)| value)
            });
            json!({ "series": name, "values": values.collect::<Vec<_>>().join(" ") })
        };
        names.into_iter().map(with_values).collect()
    }
}

fn samples(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.rsplit_once(' '))
}
