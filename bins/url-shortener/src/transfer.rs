//! The commands `import`, `export` and `reassign`. They work on the storage of the service, which may run
//! meanwhile, and so need no token.

use std::{
    fs,
    io::{Read, stdin},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail};
use bench::{ExitStatus, Usage, parse_backend, print};
use binkit::Runtime;
use clap::ValueEnum;
use service::{Access, PublicUrl};
use servicekit::{LogFormat, ServiceArgs};
use url_shortener::{
    Shortener,
    http::{COOKIE, DateOrder, Export, ImportOptions, Service},
};

use crate::storage::{self, SERVICE};

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// CSV file in UTF-8; - reads standard input
    file: PathBuf,
    /// Owner of the links, as in the file of tokens [default: the owners that an export names, or none]
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Report what the import would do, and store nothing
    #[arg(long)]
    dry_run: bool,
    /// Import the valid lines of a file that has wrong ones
    #[arg(long)]
    skip_invalid: bool,
    /// How to read dates like 03/04/2024 [default: as the other dates of the column show]
    #[arg(long, value_name = "ORDER")]
    dates: Option<Dates>,
    /// Which columns hold what, by label or number, like code:Name,title:Note. If no column is labelled as the
    /// codes, but an unused one looks like codes, name it, or ask for new codes with code: [default: as their labels
    /// say]
    #[arg(long, value_name = "CHOICE")]
    columns: Option<String>,
    #[command(flatten)]
    storage: StorageArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// Only the links of this owner; '' for those without one [default: the links of all owners]
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    #[command(flatten)]
    storage: StorageArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReassignArgs {
    /// Owner of the links [default: none, as after an import without --owner]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    from: String,
    /// New owner, as in the file of tokens
    #[arg(long, value_name = "NAME")]
    to: String,
    #[command(flatten)]
    storage: StorageArgs,
}

/// Where the links are.
#[derive(Clone, Debug, clap::Args)]
struct StorageArgs {
    /// Directory of the service, unless --backend is given [default: out/url-shortener]
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "backend")]
    data: Option<PathBuf>,
    /// Storage of the service, as for serve
    #[arg(long, value_name = "URL", value_parser = parse_backend)]
    backend: Option<String>,
    /// Name of the service's data on a server
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// URL by which others reach the service, as for serve
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8090")]
    public_url: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Dates {
    DayFirst,
    MonthFirst,
}

pub(crate) fn import(args: &ImportArgs) -> anyhow::Result<ExitStatus> {
    let (contents, file_name) = read_input(&args.file)?;
    let options = ImportOptions::new(args.owner.as_deref().unwrap_or_default())
        .keep_owners(args.owner.is_none())
        .dry_run(args.dry_run)
        .skip_invalid(args.skip_invalid)
        .date_order(args.dates.map(DateOrder::from))
        .columns(args.columns.as_deref().unwrap_or_default())
        .map_err(|problem| Usage(format!("--{}", problem.detail())))?;

    // A dry run must not create the directory. A store in memory is just as empty.
    let mut storage = args.storage.clone();
    if args.dry_run && storage.missing_directory().is_some() {
        storage.backend = Some("memory:".to_owned());
    }

    // The outer result is that of the storage, and the inner one that of the import.
    let report = storage.with_links(async |service, _| Ok(service.import(contents, &options).await))?;
    let report =
        report.map_err(|problem| anyhow!("{file_name}: {problem}; run the import again to complete it"))?;

    // A file without used columns could not be read at all, and its report would only repeat the error.
    let mut hint = "";
    if !report.used_columns.is_empty() {
        print(&with_flags(&format!("{report}\n")))?;
        hint = "; --skip-invalid imports the valid lines";
    }
    // `refused` means that errors in the file kept all of it from being imported.
    if report.refused
        && let Some(first_error) = report.errors.first()
    {
        bail!("{file_name}: {}{hint}", with_flags(&first_error.to_string()));
    }

    if report.without_owner > 0 && args.owner.is_none() {
        print(&format!(
            "links without an owner: {}; if the service has tokens, use --owner NAME, or later `reassign --to NAME`\n",
            report.without_owner
        ))?;
    }

    Ok(ExitStatus::Ok)
}

pub(crate) fn export(args: &ExportArgs) -> anyhow::Result<ExitStatus> {
    args.storage.require_existing()?;

    args.storage.with_links(async |service, shortener| {
        let mut export = match &args.owner {
            None => Export::of_owners(shortener.owners().await?),
            Some(owner) => {
                require_links(shortener, owner).await?;
                Export::of_owner(owner)
            }
        };

        while let Some(chunk) = service
            .export_chunk(&mut export)
            .await
            .map_err(|problem| anyhow!("{problem}"))?
        {
            print(&String::from_utf8(chunk)?)?;
        }
        Ok(ExitStatus::Ok)
    })
}

pub(crate) fn reassign(args: &ReassignArgs) -> anyhow::Result<ExitStatus> {
    args.storage.require_existing()?;

    args.storage.with_links(async |service, shortener| {
        require_links(shortener, &args.from).await?;
        let count = service
            .reassign(&args.from, &args.to)
            .await
            .map_err(|problem| anyhow!("{problem}"))?;

        print(&format!("links that belong to {} now: {count} more\n", args.to))?;
        Ok(ExitStatus::Ok)
    })
}

/// The messages of an import also serve the HTTP API, where the flag `--columns` is a parameter.
fn with_flags(text: &str) -> String {
    text.replace("the option columns", "--columns")
        .replace("\n  columns=", "\n  --columns ")
}

/// Fails if an owner has no links while others have: its name is then probably mistyped.
async fn require_links(shortener: &Shortener, owner: &str) -> anyhow::Result<()> {
    const MAX_LISTED_OWNERS: usize = 20;

    if !shortener.list(owner, None, 1).await?.is_empty() {
        return Ok(());
    }

    let mut owners = shortener.owners().await?;
    owners.truncate(MAX_LISTED_OWNERS);
    if !owners.is_empty() {
        bail!("the owner {owner:?} has no links; owners with links include {owners:?}");
    }
    Ok(())
}

/// The contents of a file or of standard input, and its name for messages.
fn read_input(path: &Path) -> anyhow::Result<(Vec<u8>, String)> {
    if path == Path::new("-") {
        let mut file = Vec::new();
        stdin().read_to_end(&mut file)?;
        return Ok((file, "standard input".to_owned()));
    }

    let name = path.display().to_string();
    Ok((fs::read(path).with_context(|| name.clone())?, name))
}

impl StorageArgs {
    /// Opens the links, runs a command on them, and closes them.
    fn with_links<T>(
        &self,
        command: impl AsyncFnOnce(&Service, &Shortener) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let public_url =
            PublicUrl::parse(&self.public_url).map_err(|error| Usage(format!("--public-url: {error}")))?;

        Runtime::new()?.block_on(async {
            let opened =
                storage::open_for_service(&self.to_service_args(), None, storage::User::Operator).await?;
            let shortener = opened.builder.build();
            // The HTTP service has the code for import and export. It is called directly, and never listens.
            let service = Service::new(shortener.clone(), Access::new(public_url, COOKIE));

            let result = command(&service, &shortener).await;
            let closed = shortener.close().await;

            // An error of the command matters more than one of closing.
            let output = result?;
            closed?;
            Ok(output)
        })
    }

    /// Refuses a directory without data, which is probably mistyped; opening it would create it.
    fn require_existing(&self) -> Result<(), Usage> {
        match self.missing_directory() {
            Some(directory) => Err(Usage(format!(
                "--data: there are no links in {}",
                directory.display()
            ))),
            None => Ok(()),
        }
    }

    /// The directory that the flags name, if it has no data yet.
    fn missing_directory(&self) -> Option<PathBuf> {
        let directory = self.to_service_args().folder(&SERVICE);
        let is_missing = self.backend.is_none() && !storage::has_data(&directory);
        is_missing.then_some(directory)
    }

    /// The flags of a service on this storage, so that it is found and opened in the same way as by `serve`.
    /// The flags that do not concern the storage are placeholders.
    fn to_service_args(&self) -> ServiceArgs {
        ServiceArgs {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            data: self.data.clone(),
            backend: self.backend.clone(),
            name: self.name.clone(),
            public_url: None,
            trust_proxy: Vec::new(),
            tokens: None,
            log: LogFormat::Text,
        }
    }
}

impl From<Dates> for DateOrder {
    fn from(dates: Dates) -> Self {
        match dates {
            Dates::DayFirst => Self::DayFirst,
            Dates::MonthFirst => Self::MonthFirst,
        }
    }
}
