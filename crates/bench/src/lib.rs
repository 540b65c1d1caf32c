#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[doc(hidden)]
pub mod __private;
mod args;
pub mod calibrate;
mod compare;
mod completed;
mod config;
mod disk;
mod durability;
mod exit;
mod format;
mod go_flags;
mod help;
mod hgrm;
mod highlight;
pub mod html;
mod interrupt;
mod keys;
mod label;
mod origin;
mod output;
mod plan;
mod process;
mod recorder;
mod report;
mod resp;
mod rng;
mod runner;
mod sampler;
mod screen;
mod secret;
mod short_flags;
mod significance;
mod stage;
mod step;
mod subcommands;
mod threshold;
mod transit;
mod unit;
mod workload;
mod zipf;

pub use args::{RunArgs, flags, matches, positive_duration};
pub use completed::{Completed, Completion};
pub use config::{Amount, Config, Late, Pacing, Progress};
pub use disk::StateDirectory;
pub use durability::{Durability, Survives};
pub use exit::{ExitStatus, Usage, describe_error, ended, main};
pub use help::in_summary;
pub use highlight::Highlight;
pub use interrupt::is_interrupted;
pub use keys::{KeyDistribution, Keys, KeysError};
pub use label::Label;
pub use origin::Origin;
pub use output::{
    Output, check_writable, is_same_file, is_stderr, is_stdout, print, print_error, write_file,
};
pub use plan::{Arrivals, Plan, PlanError, Schedule, Shape};
pub use process::{Machine, cpus, resident_bytes};
pub use report::{
    Ceiling, Check, ClassReport, Example, ExampleEvent, Fact, Harness, Latency, Quantile, Report,
    SCHEMA_VERSION, Script, ScriptPhase, StageReport, Subject, Summary, ThresholdResult, Verdict,
};
pub use rng::Rng;
pub use runner::{Run, run};
pub use sampler::{Sample, Series};
pub use screen::Screen;
pub use secret::parse_backend;
pub use short_flags::parse_short_flag;
pub use stage::Stage;
pub use threshold::{Threshold, ThresholdError};
pub use transit::Transit;
pub use unit::{Measurement, MeasurementUnit, Unit, Work};
pub use workload::{BoxError, Class, ClassKind, Invariant, Outcome, RunFacts, Workload};
