//! Moving from mosquitto: `bifroctl import mosquitto` and `bifroctl copy retained`.

mod bridges;
mod copy;
mod dynamic;
mod import;
mod matrix;

use super::tool::{Program, run_short};
use bifro_tests::foreign::{find_server, has};
use bifro_tests::process::{binaries, fresh_dir};
use bifro_tests::tls::Authority;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

fn has_mosquitto() -> bool {
    find_server("mosquitto").is_some() && has(&["mosquitto_passwd"])
}

/// mosquitto cannot listen on port 0, so its ports are chosen beforehand.
fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| bifro_tests::cluster::free_address())
}

/// The result of a `bifroctl` command.
#[derive(Debug)]
struct Outcome {
    success: bool,
    /// Standard output, then standard error.
    text: String,
}

impl Outcome {
    #[track_caller]
    fn assert(&self, success: bool, parts: &[&str]) {
        assert_eq!(self.success, success, "{}", self.text);
        assert_contains(&self.text, parts);
    }
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

/// A temporary directory with mosquitto's files, in which the programs run.
struct Site(PathBuf);

impl Site {
    fn new(files: &[(&str, &str)]) -> Self {
        let site = Self(fresh_dir("migration"));
        files.iter().for_each(|(name, text)| site.write(name, text));
        site
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().expect("it is in the site")).expect("the site is writable");
        fs::write(path, text).expect("the site is writable");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Writes ca.pem, server.pem and server.key.
    fn write_certificates(&self) -> Authority {
        let authority = Authority::new("site CA");
        let server = authority.issue("server", &["localhost", "127.0.0.1"], false);
        self.write("ca.pem", &authority.pem());
        self.write("server.pem", &server.certificate);
        self.write("server.key", &server.key);
        authority
    }

    /// Writes the file `passwd`, with the password `secret` for each user.
    fn write_passwords(&self, users: &[&str]) {
        self.write("passwd", &users.iter().flat_map(|user| [user, ":secret\n"]).collect::<String>());
        run_short(Command::new("mosquitto_passwd").arg("-U").arg(self.0.join("passwd")), b"");
    }

    fn start_mosquitto(&self) -> Program {
        let program = find_server("mosquitto").expect("the test has looked for it");
        // Started by root, it would change to a user who may be unable to read the site.
        self.write("mosquitto.conf", &(self.read("mosquitto.conf") + "\nuser root\n"));
        // Its log on standard output is buffered, the one on standard error is not.
        let script = format!("exec {} -c mosquitto.conf 2>&1", program.display());
        let mut broker = Program::start(Command::new("sh").args(["-c", &script]).current_dir(&self.0));
        broker.wait_for("start", |line| {
            assert!(!line.contains("Error"), "{line}");
            line.ends_with(" running").then_some(())
        });
        broker
    }

    fn bifroctl(&self, arguments: &str) -> Outcome {
        let mut command = Command::new(binaries().join("bifroctl"));
        let output = command.args(arguments.split_whitespace()).current_dir(&self.0).output().expect("bifroctl runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("it prints text");
        Outcome { success: output.status.success(), text }
    }

    fn import(&self) -> Outcome {
        self.bifroctl("import mosquitto mosquitto.conf --out out")
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
