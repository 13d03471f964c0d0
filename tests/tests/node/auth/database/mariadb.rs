//! A MariaDB server of a test's own, with a proxy in front of it.

use crate::connectors::nodes::{free_address, until};
use crate::connectors::postgres::server::send;
use crate::connectors::proxy::Proxy;
use bifro_tests::foreign::{has, is_here};
use bifro_tests::tls::{Authority, Identity};
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

const PROGRAM: &str = "/usr/sbin/mariadbd";

/// Without InnoDB it starts in a moment.
const SETTINGS: &str = "[mariadbd]\nbind-address = 127.0.0.1\nskip-name-resolve\nskip-innodb\ndebug-no-sync\n\
                        default-storage-engine = MyISAM\ncharacter-set-server = utf8mb4\n";

pub(crate) struct MariaDb {
    pub(super) proxy: Proxy,
    address: SocketAddr,
    dir: PathBuf,
    server: Option<Child>,
}

impl MariaDb {
    /// `None` if MariaDB is not installed.
    pub(super) fn new() -> Option<Self> {
        (has(&["mariadb", "mariadb-install-db"]) && is_here("MariaDB", fs::exists(PROGRAM).unwrap())).then_some(())?;
        let address = free_address();
        let dir = std::env::temp_dir().join(format!("bifro-mariadb-{}-{}", std::process::id(), address.port()));
        fs::create_dir(&dir).unwrap();
        let own = format!("datadir = {0}/data\ntmpdir = {0}\nsocket = {0}/socket\n", dir.display());
        fs::write(dir.join("my.cnf"), format!("{SETTINGS}{own}port = {}\n", address.port())).unwrap();
        let mut server = Self { proxy: Proxy::to(address), address, dir, server: None };
        let mut install = server.command("mariadb-install-db");
        let made = install.args(["--auth-root-authentication-method=normal", "--skip-test-db", "--force"]).output();
        assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
        fs::create_dir(server.dir.join("data/mqtt")).unwrap();
        server.start();
        Some(server)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.arg(format!("--defaults-file={}/my.cnf", self.dir.display())).stdin(Stdio::null());
        command
    }

    fn client(&self, sql: &str) -> Output {
        let port = format!("-P{}", self.address.port());
        let flags = ["-h127.0.0.1", &port, "-uroot", "--skip-ssl", "--default-character-set=utf8mb4", "-BN"];
        self.command("mariadb").args(flags).args(["-e", sql, "mqtt"]).output().unwrap()
    }

    pub(super) fn sql(&self, sql: &str) -> String {
        let output = self.client(sql);
        assert!(output.status.success(), "{sql}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    pub(super) fn start(&mut self) {
        let log = fs::File::create(self.dir.join("server.log")).unwrap();
        // Only root needs this flag. For other users it is ignored.
        self.server = Some(self.command(PROGRAM).arg("--user=root").stdout(Stdio::null()).stderr(log).spawn().unwrap());
        until("MariaDB is ready", || self.client("SELECT 1").status.success());
    }

    pub(super) fn signal(&self, signal: i32) {
        self.server.iter().for_each(|server| send(server.id(), signal));
    }

    pub(super) fn kill(&mut self) {
        self.signal(libc::SIGCONT);
        self.client("FLUSH TABLES");
        if let Some(mut server) = self.server.take() {
            server.kill().unwrap();
            server.wait().unwrap();
        }
    }

    /// Restarts with TLS. Client certificates must come from `clients`.
    pub(super) fn use_tls(&mut self, identity: &Identity, clients: &Authority) {
        self.kill();
        let mut settings = fs::read_to_string(self.dir.join("my.cnf")).unwrap();
        for (key, pem) in [("ssl-cert", &identity.certificate), ("ssl-key", &identity.key), ("ssl-ca", &clients.pem())]
        {
            fs::write(self.dir.join(key), pem).unwrap();
            settings += &format!("{key} = {}\n", self.dir.join(key).display());
        }
        fs::write(self.dir.join("my.cnf"), settings).unwrap();
        self.start();
    }
}

impl Drop for MariaDb {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.dir.join("server.log")).unwrap_or_default());
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}
