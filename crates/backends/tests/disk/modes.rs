//! Who may read a directory and its files.

#![cfg(unix)]

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use backends::Disk;
use testkit::Scratch;

use crate::STEPS;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the path exists").permissions().mode() & 0o777
}

#[tokio::test]
async fn a_new_directory_and_its_files_are_private() {
    let scratch = Scratch::new().unwrap();
    let (usual, parent) = (scratch.path().join("usual"), scratch.path().join("parent"));
    fs::create_dir(&usual).unwrap();

    let disk = Disk::open(parent.join("data")).await.unwrap();
    disk.migrate("numbers", STEPS).await.unwrap();

    assert_eq!(mode(&parent), mode(&usual));
    assert_eq!(mode(disk.directory()), 0o700);
    for file in ["patterns.db", "patterns.db-wal"] {
        assert_eq!(mode(&disk.directory().join(file)), 0o600, "{file}");
    }
}

#[tokio::test]
async fn an_existing_directory_and_file_keep_their_modes() {
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("patterns.db");
    fs::write(&file, "").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o660)).unwrap();
    fs::set_permissions(scratch.path(), Permissions::from_mode(0o770)).unwrap();

    Disk::open(scratch.path()).await.unwrap();
    assert_eq!((mode(scratch.path()), mode(&file)), (0o770, 0o660));
}
