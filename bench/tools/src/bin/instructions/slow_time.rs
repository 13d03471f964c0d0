//! Slows the clocks of brokers down by about as much as callgrind slows their code. Otherwise their timers would count
//! many times too often, and they would take each other for dead.

use bifro_tests::process::fresh_dir;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// A second of the brokers takes so many.
pub(crate) const SLOWNESS: u32 = 25;

/// The library that the brokers load, and the file that they watch.
pub(crate) struct SlowTime {
    dir: PathBuf,
}

impl SlowTime {
    /// Time passes as usual until [`Self::begin`].
    pub(crate) fn build() -> Self {
        let dir = fresh_dir("slow-time");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/instructions/slow_time.c");
        let options =
            ["-std=c23", "-Wall", "-Wextra", "-Werror", "-O2", "-shared", "-fPIC", "-o", "slow_time.so", source];
        let built = Command::new("cc").args(options).arg(format!("-DSLOWNESS={SLOWNESS}")).current_dir(&dir).status();
        assert!(built.expect("cc is installed").success(), "{source} does not compile");
        std::fs::write(dir.join("from"), i64::MAX.to_ne_bytes()).expect("a file");
        Self { dir }
    }

    /// The command before a program whose time it slows down.
    pub(crate) fn command(&self) -> [String; 3] {
        let dir = self.dir.display();
        ["env".to_owned(), format!("LD_PRELOAD={dir}/slow_time.so"), format!("SLOW_FROM_FILE={dir}/from")]
    }

    pub(crate) fn begin(&self) {
        // No clock may go back, so all brokers must know the moment before it comes.
        const NOTICE: Duration = Duration::from_millis(500);
        let now = Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Monotonic));
        let from = (now.expect("a time after the boot") + NOTICE).as_nanos() as i64;
        let file = std::fs::File::options().write(true).open(self.dir.join("from"));
        file.and_then(|file| file.write_all_at(&from.to_ne_bytes(), 0)).expect("the file can be written");
        std::thread::sleep(NOTICE);
    }
}

impl Drop for SlowTime {
    fn drop(&mut self) {
        _ = std::fs::remove_dir_all(&self.dir);
    }
}
