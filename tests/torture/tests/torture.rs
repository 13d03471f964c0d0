//! A few lives of a few seconds, with the program itself: what `cargo test` runs of the torture.

use std::process::Command;

/// Whatever ends a process, the next one has all that was acknowledged.
#[test]
fn nothing_acknowledged_is_lost_whatever_ends_the_process() {
    let dir = tempfile::tempdir().expect("a directory");
    // The second goes through the services.
    for seed in ["2", "3"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bifro-torture"));
        let run = command
            .args(["--minutes", "0.1", "--seed", seed, "--lives", "1", "--dir"])
            .arg(dir.path())
            .output()
            .expect("the program runs");
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
    }
}
