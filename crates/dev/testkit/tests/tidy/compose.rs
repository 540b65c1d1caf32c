//! Checks what the Docker Compose files start.

use std::fs;

use launcher::SharedServer;

use crate::source::root;

/// `docker compose -f FILE up -d` reads the profile from the file `.env` in the same directory; without a
/// profile, it would start nothing.
#[test]
fn every_shared_server_starts_where_no_profile_is_named() {
    assert!(
        read(".env")
            .lines()
            .any(|line| line == "COMPOSE_PROFILES=single,cluster,valkey")
    );

    for server in SharedServer::ALL {
        let name = server.to_string();
        let profile = match name.as_str() {
            // Its only service has no profile, so it always starts.
            "postgres" => continue,
            "valkey" => "valkey",
            _ if name.ends_with("-cluster") => "cluster",
            _ => "single",
        };

        let file = server.compose_file();
        assert!(
            read(&file).contains(&format!("profiles: [{profile}]")),
            "{file} has no {profile}"
        );
    }
}

#[test]
fn the_workflow_runs_the_commands_of_the_readme() {
    let workflow = read(".github/workflows/ci.yml").replace("${{ matrix.file }}", "kafka");
    let readme = read("README.md");

    for command in [
        "docker compose -f docker-compose.kafka.yml up -d --wait",
        "cargo test --all-features",
    ] {
        assert!(workflow.contains(&format!("- run: {command}\n")), "{command}");
        assert!(readme.lines().any(|line| line.starts_with(command)), "{command}");
    }
}

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_default()
}
