//! The tutorial's service as a child process.

use std::{
    process::{ExitStatus, Stdio},
    time::Duration,
};

use backends::HandlerResult;
use sqlx::PgPool;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines},
    net::TcpStream,
    process::{Child, ChildStdout, Command},
    time::{sleep, timeout},
};

const DEADLINE: Duration = Duration::from_mins(1);

/// A running service. Dropping it kills the process.
pub struct Shop {
    child: Child,
    log: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Shop {
    /// Starts the service on the database of `pool`, and waits until it listens.
    pub async fn start(pool: &PgPool) -> HandlerResult<Self> {
        let mut child = Command::new(env!("CARGO_BIN_EXE_shop"))
            .env("DATABASE_URL", crate::url(pool))
            .env("ADDRESS", "127.0.0.1:0")
            .env("NO_COLOR", "1")
            .env("PGAPPNAME", "shop")
            .env_remove("TRUSTED_PROXIES")
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let log = BufReader::new(child.stdout.take().ok_or("no output")?).lines();

        let mut shop = Self {
            child,
            log,
            address: String::new(),
        };
        shop.address = shop.wait_for_log("listening on ").await?;
        Ok(shop)
    }

    /// Reads the log up to the next line that contains `text`, and returns the rest of that line.
    pub async fn wait_for_log(&mut self, text: &str) -> HandlerResult<String> {
        while let Ok(Ok(Some(line))) = timeout(DEADLINE, self.log.next_line()).await {
            println!("{line}");
            if let Some((_, rest)) = line.split_once(text) {
                return Ok(rest.to_owned());
            }
        }
        Err(format!("the service did not log {text:?}").into())
    }

    /// Sends a request such as `GET /products`, and returns the status and the body of the response.
    pub async fn request(&self, line: &str, json: &str) -> HandlerResult<(u16, String)> {
        response(self.send(line, json).await?).await
    }

    /// Sends a request without waiting for its [`response`].
    pub async fn send(&self, line: &str, json: &str) -> HandlerResult<TcpStream> {
        let headers = format!("content-type: application/json\r\ncontent-length: {}", json.len());
        let request = format!("{line} HTTP/1.0\r\n{headers}\r\n\r\n{json}");
        let mut connection = TcpStream::connect(&self.address).await?;
        connection.write_all(request.as_bytes()).await?;
        Ok(connection)
    }

    /// Sends a `GET` request, and returns the status of the response.
    pub async fn status(&self, path: &str) -> HandlerResult<u16> {
        Ok(self.request(&format!("GET {path}"), "").await?.0)
    }

    /// Sends a signal such as `TERM`, and waits until the process has exited.
    pub async fn stop(&mut self, signal: &str) -> HandlerResult<ExitStatus> {
        self.signal(signal).await?;
        Ok(timeout(DEADLINE, self.child.wait()).await??)
    }

    /// Sends a signal such as `STOP`.
    pub async fn signal(&self, signal: &str) -> HandlerResult {
        let pid = self.child.id().ok_or("the service has exited")?;
        let kill = format!("kill -s {signal} {pid}");
        assert!(Command::new("sh").args(["-c", &kill]).status().await?.success());
        Ok(())
    }
}

/// Returns the status and the body of the response to a request.
pub async fn response(mut connection: TcpStream) -> HandlerResult<(u16, String)> {
    let mut response = String::new();
    timeout(DEADLINE, connection.read_to_string(&mut response)).await??;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
    let status = head.split(' ').nth(1).ok_or("no status")?;
    Ok((status.parse()?, body.to_owned()))
}

/// Waits until `condition` holds.
pub async fn eventually(what: &str, condition: impl AsyncFn() -> HandlerResult<bool>) -> HandlerResult {
    let poll = async {
        while !condition().await? {
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    };
    timeout(DEADLINE, poll)
        .await
        .map_err(|_| format!("timed out waiting until {what}"))?
}
