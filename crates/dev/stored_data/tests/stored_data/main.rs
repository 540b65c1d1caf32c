//! Checks that the data of every release still open: one trial for each release, kind of data and storage.
//!
//! `kinds/` has the writer and the check of each kind. With the argument `add-release`, this program runs the
//! writers instead of the trials, and creates the archive of a new release.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    env,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, OnceLock},
};

use stored_data::{NEXT, Release};
use testkit::{Backend, Failed, PostgresServer, RedisServer, Scratch, Setup, Suite, Trials};

use crate::{
    kind::{Kind, Medium},
    servers::Databases,
    site::Site,
};

mod add_release;
mod expiry;
mod kind;
mod kinds;
mod moved;
mod notification_service;
mod servers;
mod site;
mod time;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// One kind of data of one release.
struct Case {
    name: &'static str,
    release: Release,
    kind: Arc<Kind>,
}

fn main() -> Result<ExitCode> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [command, commit, patterns] = &arguments[..]
        && command == "add-release"
    {
        return Ok(add_release::main(commit, Path::new(patterns)));
    }

    let scratch = Scratch::new()?;
    let releases = Release::unpack_all(&stored_data::archives(), scratch.path())?;
    let kinds: Vec<_> = kinds::all().into_iter().map(Arc::new).collect();
    let now = expiry::now()?;

    let mut trials = Trials::default();
    for medium in Medium::ALL {
        let (backend, setup) = setup(medium);
        let setup = setup.gated_by(move |case| match &*case.release.commit {
            NEXT => Err("the archive of the next release"),
            _ => expiry::gate(&case.kind, &case.release, now),
        });
        let suite = Suite::new(cases(&releases, &kinds, medium), |case| case.name);
        trials.add("opens", suite.on(backend, setup).into());
    }
    trials.add("expiry", expiry::trials());
    trials.add("moved", moved::trials());
    Ok(trials.main())
}

fn cases(releases: &[Release], kinds: &[Arc<Kind>], medium: Medium) -> Vec<Case> {
    let case = |release: &Release, kind: &Arc<Kind>| Case {
        name: format!("{}::{}", release.commit, kind.name).leak(),
        release: release.clone(),
        kind: Arc::clone(kind),
    };

    let mut cases = Vec::new();
    for release in releases {
        let stored = kinds.iter().filter(|kind| kind.is_in(release, medium));
        cases.extend(stored.map(|kind| case(release, kind)));
    }

    // A kind that no archive has yet is listed as ignored, so that it is not forgotten.
    if releases.iter().all(|release| release.is_before(NEXT)) {
        let next = Release {
            commit: NEXT.to_owned(),
            directory: PathBuf::new(),
        };
        let missing = kinds
            .iter()
            .filter(|kind| kind.is_unreleased() && kind.is_in(&next, medium));
        cases.extend(missing.map(|kind| case(&next, kind)));
    }
    cases
}

/// Each trial gets its own copy of the data, so it is the first to open them, and may change them.
fn setup(medium: Medium) -> (Backend, Setup<Case>) {
    match medium {
        Medium::Files => {
            let setup = Setup::compiled(|case, _| check(case, Ok(Site::in_files(&case.release))));
            (Backend::Memory, setup)
        }
        Medium::Disk => {
            let setup = Setup::compiled(|case, _| check(case, Site::on_copy_of_disk(&case.release)));
            (Backend::Disk, setup)
        }
        Medium::Redis => {
            let setup =
                Setup::compiled(|case, program| check(case, Site::on_copy_of_redis(&case.release, program)));
            (Backend::Redis, setup.at(RedisServer::find(Backend::Redis)))
        }
        Medium::Postgres => {
            // A server takes long to start, so the trials share one.
            let server = OnceLock::new();
            let setup = Setup::compiled(move |case: &Case, program| {
                let databases = server.get_or_init(|| Databases::start(program)).as_ref()?;
                check(case, Site::on_copy_of_postgres(&case.release, databases))
            });
            (Backend::Postgres, setup.at(PostgresServer::find()))
        }
    }
}

fn check(case: &Case, site: Result<Site>) -> std::result::Result<(), Failed> {
    Ok(site?.run(&case.kind.check)?)
}
