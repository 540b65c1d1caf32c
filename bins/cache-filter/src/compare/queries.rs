//! A load test of one filter alone. The table times many queries at once, and so has no percentiles for
//! `--fail-on` and `--hgrm`.

use bench::{BoxError, Class, ExitStatus, Outcome, Output, Rng, Unit, Workload};
use filters::{AnyFilter, Filter, Kind};

use crate::{
    Args,
    filter_name::FilterName,
    hasher::AnyHasher,
    row::{ABSENT_KEY_COUNT, FIRST_ABSENT_KEY},
};

struct Queries {
    filter: AnyFilter,
    hasher: AnyHasher,
    items: u64,
    present_share: f64,
}

/// Checks `--fail-on` for `filter`, and writes `--hgrm` if it is the kind of `--filter`. Returns the status, and
/// the verdict unless all is well.
pub(super) fn judge(
    args: &Args,
    kind: Kind,
    filter: AnyFilter,
) -> anyhow::Result<(ExitStatus, Option<String>)> {
    let hgrm = args
        .run
        .output
        .hgrm
        .clone()
        .filter(|_| args.filter.filter == FilterName::Local(kind));
    if hgrm.is_none() && args.run.fail_on.is_empty() {
        return Ok((ExitStatus::Ok, None));
    }

    let queries = Queries {
        filter,
        hasher: args.hasher(),
        items: args.rows.items,
        present_share: args.rows.present_share,
    };
    let (report, run, status) = binkit::measure(
        crate::NAME,
        &args.run,
        &args.run.config(None),
        queries,
        |report| {
            report.add_algorithm("filter", kind);
        },
    )?;

    let problem = (status != ExitStatus::Ok).then(|| format!("{kind}: {}", report.verdict.text));
    if hgrm.is_some() {
        let output = Output {
            hgrm,
            ..Output::default()
        };
        args.text.write(&output, (report, run, status), |_| Vec::new())?;
    }
    Ok((status, problem))
}

impl Workload for Queries {
    type Worker = ();
    type Input = u64;
    type Output = bool;

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("denied"), Class::success("passed")] }
    }

    fn unit(&self) -> Unit {
        Unit::new("queries")
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        let key = if rng.unit() < self.present_share {
            rng.below(self.items)
        } else {
            FIRST_ABSENT_KEY + rng.below(ABSENT_KEY_COUNT)
        };
        self.hasher.hash_key(key)
    }

    async fn op(&self, (): &mut (), hash: &u64) -> bool {
        self.filter.contains_hash(*hash)
    }

    fn settle(&self, (): &mut (), _: u64, has_passed: bool) -> Outcome {
        Outcome::Class(has_passed.into())
    }
}
