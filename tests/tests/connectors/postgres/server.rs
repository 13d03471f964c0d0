//! A PostgreSQL server of a test's own, with a proxy in front of it.

use crate::connectors::nodes::{free_address, until};
use crate::connectors::outages::{Arrival, Target};
use crate::connectors::proxy::Proxy;
use bifro_tests::foreign::find;
use bifro_tests::tls::{Authority, Identity};
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// Without a synchronous commit, these settings lose the last seconds in a kill.
const SETTINGS: &str = "listen_addresses = '127.0.0.1'\nunix_socket_directories = ''\nfsync = off\nautovacuum = off\n\
                        shared_buffers = 16MB\nsynchronous_commit = off\nwal_writer_delay = 10s\ntimezone = UTC\n";

/// `admin` is the superuser. `certified` needs a client certificate, and `guarded` a password.
const ACCESS: &str = "hostssl all certified 127.0.0.1/32 cert\nhost all guarded 127.0.0.1/32 scram-sha-256\n\
                      host all admin,writer 127.0.0.1/32 trust\n";

pub(crate) struct Server {
    pub(crate) proxy: Proxy,
    address: SocketAddr,
    programs: PathBuf,
    dir: PathBuf,
    postmaster: Option<Child>,
}

/// The user for the server, unless it is that of the test.
fn other_user() -> Option<u32> {
    (fs::metadata("/proc/self").unwrap().uid() == 0).then_some(NOBODY)
}

impl Server {
    /// `None` if PostgreSQL is not installed.
    pub(crate) fn new() -> Option<Self> {
        let debian =
            fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten().map(|it| it.path().join("bin"));
        let programs = find("initdb", debian)?.canonicalize().unwrap().with_file_name("");
        let address = free_address();
        let dir = std::env::temp_dir().join(format!("bifro-postgres-{}-{}", std::process::id(), address.port()));
        fs::create_dir(&dir).unwrap();
        chown(&dir, other_user(), other_user()).unwrap();
        let mut server = Self { proxy: Proxy::to(address), address, programs, dir, postmaster: None };
        let made = server.command("initdb").args(["-N", "-Uadmin", "-EUTF8", "--no-locale"]).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        server.write("postgresql.conf", &format!("port = {}\n{SETTINGS}", address.port()));
        server.write("pg_hba.conf", ACCESS);
        server.start();
        Some(server)
    }

    /// A program of PostgreSQL, or one with an absolute path.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.env_clear().env("PGDATA", &self.dir).current_dir(&self.dir).stdin(Stdio::null());
        if let Some(user) = other_user() {
            command.uid(user).gid(user);
        }
        command
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        let file = self.dir.join(name);
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        chown(file, other_user(), other_user()).unwrap();
    }

    fn psql(&self, sql: &str) -> Output {
        let url = format!("postgres://admin@{}/postgres?sslmode=disable&client_encoding=UTF8", self.address);
        self.command("psql").args(["-XAtq", "-c", sql, &url]).output().unwrap()
    }

    /// Runs statements as `admin`. Returns the rows as lines, with `|` between the columns.
    pub(crate) fn sql(&self, sql: &str) -> String {
        let output = self.psql(sql);
        assert!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    }

    pub(crate) fn until_sql(&self, sql: &str, expected: &str) {
        until(&format!("{sql} gives {expected}"), || self.sql(sql) == expected);
    }

    /// The URL through the proxy.
    pub(crate) fn url(&self, user: &str) -> String {
        format!("postgres://{user}@{}/postgres", self.proxy.address)
    }

    /// Restarts with TLS. Client certificates must come from `clients`.
    pub(crate) fn use_tls(&mut self, identity: &Identity, clients: &Authority) {
        self.write("clients.crt", &clients.pem());
        self.present(&identity.certificate, &identity.key, "ssl_ca_file = 'clients.crt'");
    }

    /// Restarts with a certificate and one more setting.
    pub(super) fn present(&mut self, certificate: &str, key: &str, setting: &str) {
        self.write("server.crt", certificate);
        self.write("server.key", key);
        self.write("postgresql.auto.conf", &format!("ssl = on\n{setting}\n"));
        self.stop(libc::SIGINT);
        self.start();
    }

    fn stop(&mut self, signal: i32) {
        if let Some(mut postmaster) = self.postmaster.take() {
            send(postmaster.id(), signal);
            postmaster.wait().unwrap();
        }
    }

    /// Each process of the server has a process group of its own, so they are found by their parent.
    fn signal_children(&self, signal: i32) {
        let Some(parent) = self.postmaster.as_ref().map(Child::id) else { return };
        let is_child = |dir: &Path| {
            fs::read_to_string(dir.join("status")).is_ok_and(|status| status.contains(&format!("\nPPid:\t{parent}\n")))
        };
        let children = fs::read_dir("/proc").unwrap().flatten().filter(|entry| is_child(&entry.path()));
        children.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).for_each(|pid| send(pid, signal));
    }
}

pub(crate) fn send(pid: u32, signal: i32) {
    // SAFETY: kill takes no pointers.
    unsafe { libc::kill(pid.cast_signed(), signal) };
}

impl Target for Server {
    const IS_EXACTLY_ONCE: bool = true;

    fn keys(&self) -> String {
        format!("kind = \"postgres\"\nurl = \"{}\"", self.url("admin"))
    }

    fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    fn kill(&mut self) {
        self.freeze();
        self.signal_children(libc::SIGKILL);
        self.stop(libc::SIGKILL);
    }

    fn start(&mut self) {
        until("PostgreSQL is ready", || {
            // It refuses to start while processes of a killed server are left.
            if self.postmaster.as_mut().is_none_or(|child| child.try_wait().unwrap().is_some()) {
                let log = fs::File::create(self.dir.join("server.log")).unwrap();
                self.postmaster = Some(self.command("postgres").stdout(Stdio::null()).stderr(log).spawn().unwrap());
            }
            self.psql("SELECT").status.success()
        });
    }

    fn freeze(&mut self) {
        self.postmaster.iter().for_each(|postmaster| send(postmaster.id(), libc::SIGSTOP));
        self.signal_children(libc::SIGSTOP);
    }

    fn thaw(&mut self) {
        self.signal_children(libc::SIGCONT);
        self.postmaster.iter().for_each(|postmaster| send(postmaster.id(), libc::SIGCONT));
    }

    fn arrivals(&mut self) -> Vec<Arrival> {
        let rows = self.sql("SELECT topic, convert_from(payload, 'UTF8'), id FROM mqtt_messages ORDER BY arrival");
        let arrival = |row: &str| {
            let [topic, payload, id] = Vec::from_iter(row.split('|').map(str::to_owned)).try_into().unwrap();
            Arrival { topic, payload, id }
        };
        rows.lines().map(arrival).collect()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.thaw();
        self.stop(libc::SIGQUIT);
        if std::thread::panicking() {
            let log = fs::read_to_string(self.dir.join("server.log")).unwrap_or_default();
            let last = Vec::from_iter(log.lines().rev().take(30));
            last.iter().rev().for_each(|line| eprintln!("{line}"));
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}
