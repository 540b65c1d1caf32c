//! Imports and exports links as CSV files.

use std::{
    fs,
    io::{Read, stdin},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow};
use bench::{ExitStatus, Usage, print};
use binkit::Runtime;
use service::{Access, PublicUrl};
use servicekit::{LogFormat, ServiceArgs};
use url_shortener::{
    Shortener,
    http::{COOKIE, Service},
};

use crate::serving;

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// CSV file; - reads standard input
    file: PathBuf,
    #[command(flatten)]
    links: LinksArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    links: LinksArgs,
}

/// Where the links are. The service may run meanwhile.
#[derive(Clone, Debug, clap::Args)]
struct LinksArgs {
    /// Folder of the service, unless --backend is given [default: out/url-shortener]
    #[arg(long, value_name = "FOLDER", conflicts_with = "backend")]
    data: Option<PathBuf>,
    /// Storage of the service, as for serve
    #[arg(long, value_name = "URL")]
    backend: Option<String>,
    /// Name of the service's data on a server
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// URL by which others reach the service, as for serve
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8090")]
    public_url: String,
    /// Owner of the links, as in the file of tokens [default: none, for a service without tokens]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    owner: String,
}

pub(crate) fn import(args: &ImportArgs) -> anyhow::Result<ExitStatus> {
    let (file, name) = read(&args.file)?;
    Runtime::new()?.block_on(async {
        let (service, shortener) = open(&args.links).await?;
        let imported = service.import(&args.links.owner, &file).await;
        shortener.close().await?;

        let imported = imported.map_err(|problem| anyhow!("{name}: {problem}"))?;
        anyhow::Ok(print(&format!(
            "{} new short URLs, {} existed already\n",
            imported.created, imported.existing
        ))?)
    })?;

    Ok(ExitStatus::Ok)
}

pub(crate) fn export(args: &ExportArgs) -> anyhow::Result<ExitStatus> {
    Runtime::new()?.block_on(async {
        let (service, shortener) = open(&args.links).await?;
        let mut after = None;
        loop {
            let page = service.export(&args.links.owner, after.as_ref()).await;
            let (table, next) = page.map_err(|problem| anyhow!("{problem}"))?;
            print(&String::from_utf8(table)?)?;

            if next.is_none() {
                return anyhow::Ok(shortener.close().await?);
            }
            after = next;
        }
    })?;

    Ok(ExitStatus::Ok)
}

fn read(path: &Path) -> anyhow::Result<(Vec<u8>, String)> {
    if path == Path::new("-") {
        let mut file = Vec::new();
        stdin().read_to_end(&mut file)?;
        return Ok((file, "standard input".to_owned()));
    }

    let name = path.display().to_string();
    Ok((fs::read(path).with_context(|| name.clone())?, name))
}

async fn open(args: &LinksArgs) -> anyhow::Result<(Service, Shortener)> {
    let LinksArgs {
        data,
        backend,
        name,
        public_url,
        ..
    } = args.clone();

    let public = PublicUrl::parse(&public_url).map_err(|error| Usage(format!("--public-url: {error}")))?;
    let storage = ServiceArgs {
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        data,
        backend,
        memory: false,
        name,
        public_url: None,
        trust_proxy: Vec::new(),
        tokens: None,
        log: LogFormat::Text,
    };

    let (builder, _) = serving::open(&storage, None).await?;
    let shortener = builder.build();
    Ok((
        Service::with_access(shortener.clone(), Access::new(public, COOKIE)),
        shortener,
    ))
}
