//! What the command line checks and prints, without a node.

use bifro_tests::foreign::has;
use bifro_tests::process;
use bifro_tests::tls::Authority;
use std::path::PathBuf;
use std::process::{Command, Output};

pub(super) struct Dir(pub(super) PathBuf);

impl Drop for Dir {
    fn drop(&mut self) {
        // It is only left behind if the system does not let go of it.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Dir {
    pub(super) fn new() -> Self {
        Self(process::fresh_dir("command-line"))
    }

    pub(super) fn write(&self, name: &str, content: &str) {
        std::fs::write(self.0.join(name), content).expect("a file");
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(process::binaries().join("bifro-uring"));
        command.args(arguments).current_dir(&self.0).output().expect("it runs")
    }

    /// Standard output of a run that succeeds.
    fn output(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Standard error of a run that fails.
    fn failure(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(!output.status.success(), "{arguments:?}");
        String::from_utf8(output.stderr).expect("text")
    }
}

const CHECK: [&str; 3] = ["--check-config", "--config", "node.toml"];

#[test]
fn what_print_config_prints_is_a_configuration_that_prints_the_same() {
    let dir = Dir::new();
    let defaults = dir.output(&["--print-config"]);
    assert!(defaults.contains("[[listener]]") && defaults.contains("shutdown_deadline_s"), "{defaults}");
    dir.write("node.toml", &defaults);
    dir.output(&CHECK);
    let values = |text: &str| text.parse::<toml::Table>().expect("TOML");
    assert_eq!(values(&dir.output(&["--print-config", "--config", "node.toml"])), values(&defaults));
    let with_cores = dir.output(&["--print-config", "--cores", "3"]);
    assert!(with_cores.lines().any(|line| line.starts_with("cores = 3 ")), "{with_cores}");
}

#[test]
fn check_config_reads_everything_the_configuration_names() {
    let dir = Dir::new();
    let listener = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n";
    let with_acl = format!("{listener}[acl]\nfile = \"acl\"\n");
    dir.write("node.toml", &with_acl);
    let missing = dir.failure(&CHECK);
    assert!(missing.contains("acl") && missing.contains("cannot be read"), "{missing}");
    dir.write("acl", "allow all #\nallow publish\n");
    let wrong = dir.failure(&CHECK);
    assert!(wrong.contains("acl:2"), "{wrong}");
    dir.write("acl", "allow all #\n");
    let good = dir.output(&CHECK);
    assert!(good.contains("node.toml"), "{good}");
}

#[test]
fn check_config_warns_of_what_will_keep_clients_away() {
    let dir = Dir::new();
    let expired = Authority::new("the authority").issue("localhost", &["localhost"], true);
    dir.write("server.pem", &expired.certificate);
    dir.write("server.key", &expired.key);
    let tls = "[listener.tls]\ncertificate = \"server.pem\"\nkey = \"server.key\"\n";
    dir.write("node.toml", &format!("[[listener]]\nprotocol = \"tls\"\nbind = \"127.0.0.1:0\"\n{tls}"));
    let output = dir.run(&CHECK);
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && told.contains("server.pem: the certificate expired on 2001-01-01"), "{told}");
}

#[test]
fn each_program_writes_its_man_pages_and_completions() {
    if !has(&["bash"]) {
        return;
    }
    let dir = Dir::new();
    for (name, word) in [("bifro-uring", "volatile"), ("bifroctl", "passwd"), ("bifro-bench", "fanout")] {
        let write = |to: PathBuf| Command::new(process::binaries().join(name)).arg("--write-manuals").arg(to).output();
        assert!(write(dir.0.clone()).expect("it runs").status.success());
        for file in ["man1/NAME.1", "completions/NAME.bash", "completions/_NAME", "completions/NAME.fish"] {
            let text = std::fs::read_to_string(dir.0.join(file.replace("NAME", name))).expect("it was written");
            assert!(text.contains(word) && !text.contains("manuals"), "{name}: {file}");
        }
        assert_eq!(write(dir.0.join("man1/bifro-uring.1")).expect("it runs").status.code(), Some(1));
    }
    assert!(dir.0.join("man1/bifroctl-node-drain.1").exists());
    let typed = "source completions/bifro-bench.bash; COMP_WORDS=(bifro-bench pair --q); COMP_CWORD=2
                 _bifro__bench bifro-bench --q pair; echo ${COMPREPLY[*]}";
    let offered = Command::new("bash").args(["-c", typed]).current_dir(&dir.0).output().expect("it runs");
    assert!(String::from_utf8_lossy(&offered.stdout).contains("--qos"), "{offered:?}");
}

#[test]
fn every_mistake_is_named_by_file_line_and_key() {
    let dir = Dir::new();
    dir.write(
        "node.toml",
        "[node]\nshutdown_deadline_s = 3601\n[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n",
    );
    let range = dir.failure(&CHECK);
    assert!(
        range.contains("node.toml:2") && range.contains("shutdown_deadline_s") && range.contains("3600"),
        "{range}"
    );
    dir.write("node.toml", "[node]\nnonsense = 1\n");
    let unknown = dir.failure(&CHECK);
    assert!(unknown.contains("node.toml:2") && unknown.contains("nonsense"), "{unknown}");
    dir.write("node.toml", "[node]\ncores = \"many\"\n");
    let mistyped = dir.failure(&CHECK);
    assert!(mistyped.contains("node.toml:2") && mistyped.contains("cores"), "{mistyped}");
    dir.write("node.toml", "[node\n");
    assert!(dir.failure(&CHECK).contains("node.toml:1"));
    let absent = dir.failure(&["--config", "nowhere.toml"]);
    assert!(absent.contains("nowhere.toml") && absent.contains("cannot be read"), "{absent}");
    // A start fails in the same words.
    assert!(dir.failure(&["--config", "node.toml"]).contains("node.toml:1"));
}
