//! Creates the archive of a new release. `scripts/add-stored-data` calls this.

use std::{
    fs,
    path::{self, Path},
    process::ExitCode,
};

use stored_data::{Release, copy_directory, reports};
use testkit::{Backend, PostgresServer, RedisServer, Scratch, block_on};

use crate::{
    Result,
    kind::{Kind, Medium},
    kinds, notification_service,
    servers::{self, Databases},
    site::Site,
    time::{SECOND, let_pass, unix_seconds},
};

/// Load tests that keep their data in a directory, which the tests of `patterns` open again.
const DIRECTORY_COMMANDS: [&str; 3] = [
    "cache-filter --requests 1k --items 1k --quiet --folder cache-filter",
    "saga --requests 30 --quiet --stuck 10% --customers 10 --items 3 --folder shop",
    "cqrs --requests 30 --quiet --folder shop",
];

/// `commit` is the full hash of the release, and `patterns` the path of its command.
#[expect(clippy::print_stderr, reason = "this is a command")]
pub(crate) fn main(commit: &str, patterns: &Path) -> ExitCode {
    match add(commit, patterns) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stdout, reason = "this is a command")]
fn add(commit: &str, patterns: &Path) -> Result {
    let short = commit.get(..8).ok_or("the commit is too short")?;
    let archive = Release::archive(&stored_data::archives(), short);
    if archive.exists() {
        return Err(format!("{} exists, and an archive is never replaced", archive.display()).into());
    }

    let redis = RedisServer::find(Backend::Redis)?;
    let databases = Databases::start(&PostgresServer::find()?)?;
    let kinds = kinds::all();

    let scratch = Scratch::new()?;
    let release = Release {
        commit: short.to_owned(),
        directory: scratch.path().to_owned(),
    };
    fs::write(scratch.path().join("commit"), format!("{commit}\n"))?;
    fs::write(scratch.path().join("written"), format!("{}\n", unix_seconds()))?;

    println!("writing the data of the libraries");
    write_with_libraries(&release, &kinds, &redis, &databases)?;

    println!("writing the reports and directories of the command");
    let patterns = path::absolute(patterns)?;
    reports::write(&patterns, &scratch.path().join("reports"))?;
    for command in DIRECTORY_COMMANDS {
        reports::run(&patterns, scratch.path(), command)?;
    }
    notification_service::write(&patterns, &release)?;
    list_jobs(&patterns, &release)?;

    println!("checking the data, and recording what they hold");
    check_and_record(&release, &kinds, &redis, &databases)?;

    stored_data::pack(scratch.path(), &archive)?;
    println!("created {}", archive.display());
    Ok(())
}

fn write_with_libraries(release: &Release, kinds: &[Kind], redis: &str, databases: &Databases) -> Result {
    let redis = servers::start_logging_redis(redis)?;
    let database = databases.create_empty()?;

    for medium in Medium::ALL {
        let address = match medium {
            Medium::Files => "memory:".to_owned(),
            Medium::Disk => release.directory.join("disk").display().to_string(),
            Medium::Redis => redis.url(),
            Medium::Postgres => database.url(),
        };

        let site = Site::at(release, medium, &address);
        for kind in kinds.iter().filter(|kind| kind.is_in(release, medium)) {
            for write in &kind.writers {
                site.run(write).map_err(|error| name(kind, medium, &error))?;
            }
        }
    }

    // The leases of unfinished work have to end before anybody opens the data.
    block_on(let_pass(3 * SECOND));

    servers::save_redis(redis, &release.directory.join("redis.aof"))?;
    databases.save(&database, &release.directory.join("postgres.sql"))
}

/// Lists a copy, because opening a directory ends the leases of its jobs.
fn list_jobs(patterns: &Path, release: &Release) -> Result {
    let copy = Scratch::new()?;
    copy_directory(&release.directory.join("disk"), &copy.path().join("disk"))?;

    fs::create_dir(release.directory.join("job-lists"))?;
    for (file, arguments) in reports::JOB_LISTS {
        let list = reports::run(patterns, copy.path(), arguments)?;
        fs::write(release.directory.join(file), list)?;
    }
    Ok(())
}

fn check_and_record(release: &Release, kinds: &[Kind], redis: &str, databases: &Databases) -> Result {
    for medium in Medium::ALL {
        for kind in kinds.iter().filter(|kind| kind.is_in(release, medium)) {
            let site = match medium {
                Medium::Files => Site::in_files(release),
                Medium::Disk => Site::on_copy_of_disk(release)?,
                Medium::Redis => Site::on_copy_of_redis(release, redis)?,
                Medium::Postgres => Site::on_copy_of_postgres(release, databases)?,
            };

            let checked = site.recording().run(&kind.check);
            checked.map_err(|error| name(kind, medium, &error))?;
        }
    }
    Ok(())
}

fn name(kind: &Kind, medium: Medium, error: &impl std::fmt::Display) -> String {
    format!("{} on {}: {error}", kind.name, medium.name())
}
