//! Moves data between the files of an archive and private servers.

use std::{
    collections::HashMap,
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex},
};

use testkit::{PostgresServer, RedisServer, unique};

use crate::{Result, time::DEADLINE};

/// A private PostgreSQL server, which has a database for each copy of a dump.
#[derive(Clone)]
pub(crate) struct Databases {
    server: Arc<PostgresServer>,
    program: PathBuf,
    /// For each dump, the database into which it has been loaded. Copying that is faster than loading it again.
    templates: Arc<Mutex<HashMap<PathBuf, Database>>>,
}

/// A database, which is removed when this is dropped.
pub(crate) struct Database {
    server: Arc<PostgresServer>,
    name: String,
}

/// Starts a Redis that logs its commands in the format that [`restore_redis`] reads.
pub(crate) fn start_logging_redis(program: &str) -> Result<RedisServer> {
    let builder = RedisServer::builder(program);
    Ok(builder.arg("--aof-use-rdb-preamble").arg("no").start()?)
}

/// Stops a server from [`start_logging_redis`], and saves its log.
pub(crate) fn save_redis(mut server: RedisServer, log: &Path) -> Result {
    server.terminate()?;

    let [file] = &server.append_only_files()?[..] else {
        return Err("Redis has rewritten its log".into());
    };
    fs::copy(file, log)?;
    Ok(())
}

/// Starts a Redis, and sends it the commands of an append-only file.
pub(crate) fn restore_redis(program: &str, log: &Path) -> Result<RedisServer> {
    let server = RedisServer::builder(program).start()?;

    let mut connection = TcpStream::connect(server.addr())?;
    connection.set_read_timeout(Some(DEADLINE))?;
    connection.write_all(&fs::read(log)?)?;
    connection.write_all(b"ECHO restored\r\nQUIT\r\n")?;

    let mut replies = String::new();
    connection.read_to_string(&mut replies)?;
    if let Some(error) = replies.lines().find(|reply| reply.starts_with('-')) {
        return Err(format!("Redis has refused a command of redis.aof: {error}").into());
    }
    if !replies.ends_with("restored\r\n+OK\r\n") {
        return Err("Redis has not run all of redis.aof".into());
    }
    Ok(server)
}

impl Databases {
    pub(crate) fn start(program: &str) -> Result<Self> {
        let settings = ["fsync=off", "full_page_writes=off"];
        let server = PostgresServer::start(program, &settings, "host all all 127.0.0.1/32 trust")?;

        Ok(Self {
            server: Arc::new(server),
            program: program.into(),
            templates: Arc::default(),
        })
    }

    pub(crate) fn create_empty(&self) -> Result<Database> {
        self.create_from("template0")
    }

    /// Creates a database with the content of a dump.
    pub(crate) fn restore(&self, dump: &Path) -> Result<Database> {
        let mut templates = self.templates.lock().unwrap();
        if !templates.contains_key(dump) {
            let template = self.create_empty()?;
            let mut psql = self.tool("psql", &template);
            run(psql
                .args(["--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file"])
                .arg(dump))?;
            templates.insert(dump.to_owned(), template);
        }

        self.create_from(&templates[dump].name)
    }

    pub(crate) fn save(&self, database: &Database, dump: &Path) -> Result {
        let sql = run(self
            .tool("pg_dump", database)
            .args(["--no-owner", "--no-privileges"]))?;

        // Older versions of PostgreSQL do not know these commands.
        let recent = ["\\restrict ", "\\unrestrict ", "SET transaction_timeout "];
        let portable: String = sql
            .split_inclusive('\n')
            .filter(|line| !recent.iter().any(|command| line.starts_with(command)))
            .collect();
        Ok(fs::write(dump, portable)?)
    }

    fn create_from(&self, template: &str) -> Result<Database> {
        let name = unique("data");
        self.server
            .sql(&format!(r#"CREATE DATABASE "{name}" TEMPLATE "{template}""#))?;

        Ok(Database {
            server: Arc::clone(&self.server),
            name,
        })
    }

    fn tool(&self, name: &str, database: &Database) -> Command {
        let mut command = Command::new(self.program.with_file_name(name));
        command.arg(format!("--dbname={}", database.url()));
        command
    }
}

impl Database {
    pub(crate) fn url(&self) -> String {
        format!("{}/{}", self.server.url(), self.name)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // This only saves space. If it fails, the database disappears with the server.
        let statement = format!(r#"DROP DATABASE "{}" WITH (FORCE)"#, self.name);
        let _ = self.server.sql(&statement);
    }
}

/// Returns the output of a command that succeeds.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
