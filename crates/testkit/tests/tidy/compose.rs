//! Checks what the Docker Compose files start.

use std::fs;

use crate::source::root;

/// `docker compose -f FILE up -d` reads the profile from the file `.env` in the same directory; without a
/// profile, it would start nothing.
#[test]
fn clusters_start_where_no_profile_is_named() {
    let read = |name: &str| fs::read_to_string(root().join(name)).unwrap_or_default();
    assert!(
        read(".env")
            .lines()
            .any(|line| line == "COMPOSE_PROFILES=cluster")
    );

    for file in ["docker-compose.kafka.yml", "docker-compose.scylladb.yml"] {
        assert!(
            read(file).contains("profiles: [cluster]"),
            "{file} has no cluster"
        );
    }
}
