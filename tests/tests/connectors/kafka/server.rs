//! Apache Kafka as one process, from the jars that `scripts/kafka.sh` fetches.

use crate::connectors::nodes::free_address;
use crate::connectors::proxy::Proxy;
use bifro_tests::foreign::{cached, has, is_here};
use bifro_tests::tls::Authority;
use bifro_tests::{PATIENCE, process};
use krafka::admin::{AclBinding, AclOperation, AclPatternType, AclPermissionType, AclResourceType};
use krafka::admin::{NewTopic, OffsetSpec};
use krafka::consumer::{AutoOffsetReset, TopicPartition};
use krafka::{ConsumerRecord, Record};
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

/// Partitions of each topic.
pub(super) const PARTITIONS: i32 = 3;

/// The password of the user `app`, with each mechanism.
pub(super) const PASSWORD: &str = "app-secret";

static SHARED: OnceLock<Kafka> = OnceLock::new();

pub(super) struct Kafka {
    /// For anonymous clients, which may do anything.
    pub(super) open: SocketAddr,
    /// For TLS with a client certificate, and SASL.
    pub(super) secure: SocketAddr,
    /// For SASL without TLS.
    pub(super) login: SocketAddr,
    /// An open listener, and the unused address that it advertises.
    pub(super) astray: [SocketAddr; 2],
    /// Leads to another open listener, which advertises the proxy's address.
    pub(super) proxy: Proxy,
    pub(super) authority: Authority,
    dir: PathBuf,
    child: Mutex<Option<Child>>,
}

fn jars() -> PathBuf {
    cached("kafka/libs")
}

fn is_installed() -> bool {
    has(&["java"]) && is_here("Apache Kafka", jars().is_dir())
}

impl Kafka {
    /// The server of all tests that do not disturb it. It does not create topics by itself.
    pub(super) fn shared() -> Option<&'static Self> {
        extern "C" fn end() {
            SHARED.get().into_iter().for_each(Kafka::end);
        }
        let start = || {
            // SAFETY: `end` takes no arguments, and is valid for as long as the process runs.
            unsafe { libc::atexit(end) };
            Self::new(false)
        };
        is_installed().then(|| SHARED.get_or_init(start))
    }

    /// A server for one test. It creates topics by itself, as is Kafka's default.
    pub(super) fn own() -> Option<Self> {
        is_installed().then(|| Self::new(true))
    }

    fn new(creates_topics: bool) -> Self {
        let [open, secure, login, hidden, controller, astray, unused] = [(); 7].map(|()| free_address());
        let (dir, proxy, authority) = (process::fresh_dir("kafka"), Proxy::to(hidden), Authority::new("Kafka's CA"));
        let identity = authority.issue("kafka", &["127.0.0.1"], false);
        let (direct, proxied) = (format!("OPEN://{open},SECURE://{secure},LOGIN://{login}"), proxy.address);
        let mut settings = format!(
            "{}\nlisteners={direct},PROXIED://{hidden},ASTRAY://{astray},CONTROLLER://{controller}\n\
             advertised.listeners={direct},PROXIED://{proxied},ASTRAY://{unused}\n\
             controller.quorum.voters=1@{controller}\n\
             num.partitions={PARTITIONS}\nauto.create.topics.enable={creates_topics}\n",
            include_str!("server.properties")
        );
        for listener in ["secure", "login"] {
            let key = |mechanism| format!("listener.name.{listener}.{mechanism}.sasl.jaas.config");
            let module = "org.apache.kafka.common.security";
            settings +=
                &format!("{}={module}.plain.PlainLoginModule required user_app=\"{PASSWORD}\";\n", key("plain"));
            for scram in ["scram-sha-256", "scram-sha-512"] {
                settings += &format!("{}={module}.scram.ScramLoginModule required;\n", key(scram));
            }
        }
        std::fs::write(dir.join("server.properties"), settings).unwrap();
        std::fs::write(dir.join("server.pem"), identity.key + &identity.certificate).unwrap();
        std::fs::write(dir.join("ca.pem"), authority.pem()).unwrap();
        let kafka =
            Self { open, secure, login, astray: [astray, unused], proxy, authority, dir, child: Mutex::default() };
        let users = [256, 512].map(|bits| format!("--add-scram=SCRAM-SHA-{bits}=[name=app,password={PASSWORD}]"));
        let mut format = kafka.java("kafka.tools.StorageTool");
        format.args(["format", "-t", "AAAAAAAAAAAAAAAAAAAAAg", "-c", "server.properties"]).args(users);
        assert!(format.status().unwrap().success(), "{}", kafka.log());
        kafka.start();
        kafka
    }

    /// The options make it start with little CPU time.
    fn java(&self, class: &str) -> Command {
        let (mut java, log) = (Command::new("java"), File::create(self.dir.join("log")).unwrap());
        java.args(["-Xmx384m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp"]);
        java.arg(jars().join("*")).arg(class).current_dir(&self.dir).stdout(log.try_clone().unwrap()).stderr(log);
        java
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.dir.join("log")).unwrap()).into_owned()
    }

    pub(super) fn start(&self) {
        let child = self.java("kafka.Kafka").arg("server.properties").spawn().unwrap();
        let (mut running, began) = (self.child.lock().unwrap(), Instant::now());
        let child = running.insert(child);
        while !self.log().contains("Kafka Server started") {
            assert!(child.try_wait().unwrap().is_none() && began.elapsed() < 12 * PATIENCE, "{}", self.log());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(super) fn signal(&self, signal: i32) {
        let pid = self.child.lock().unwrap().as_ref().unwrap().id().cast_signed();
        // SAFETY: kill takes no pointers. The child has not been waited for, so the pid is still its own.
        assert_eq!(unsafe { libc::kill(pid, signal) }, 0);
    }

    pub(super) fn kill(&self) {
        if let Some(mut child) = self.child.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take() {
            let _ = (child.kill(), child.wait());
        }
    }

    fn end(&self) {
        self.kill();
        let _ = std::fs::remove_dir_all(&self.dir);
    }

    /// Runs calls of a client that may do anything.
    pub(super) fn with<T>(&self, calls: impl AsyncFnOnce(krafka::Kafka) -> krafka::Result<T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let run = async { calls(krafka::Kafka::builder(self.open.to_string()).connect().await?).await };
        runtime.block_on(async { tokio::time::timeout(6 * PATIENCE, run).await }).unwrap().unwrap()
    }

    /// Creates a topic with these settings, and waits until it can be used.
    pub(super) fn create(&self, topic: &str, settings: &[(&str, &str)]) {
        let new = NewTopic::new(topic, PARTITIONS, 1).unwrap();
        let new = settings.iter().fold(new, |new, (key, value)| new.with_config(*key, *value));
        self.with(async |kafka| kafka.admin().create_topics([new], Default::default()).await?.remove(topic).unwrap());
        self.with(async |kafka| kafka.producer().build().await?.partitions_for(topic).await);
    }

    /// Allows the user `app` an operation. A topic or group is open to all users until it has such a rule.
    pub(super) fn allow(&self, kind: AclResourceType, name: &str, operation: AclOperation) {
        let rule = AclBinding::new(kind, name, "User:app", "*", operation, AclPermissionType::Allow);
        // krafka 0.28 sends a wrong code for `Literal`, which Kafka refuses.
        let rule = rule.with_pattern_type(AclPatternType::Prefixed);
        self.with(async |kafka| kafka.admin().create_acls(vec![rule], Default::default()).await?.remove(0).1);
    }

    pub(super) fn write(&self, records: impl IntoIterator<Item = Record>) {
        self.with(async |kafka| {
            let (producer, mut deliveries) = (kafka.producer().build().await?, Vec::new());
            for record in records {
                deliveries.push(producer.enqueue(record).await?);
            }
            for delivery in deliveries {
                _ = delivery.await?;
            }
            producer.close().await
        });
    }

    /// All records of a topic, in the order of partition and offset.
    pub(super) fn read(&self, topic: &str) -> Vec<ConsumerRecord> {
        self.with(async |kafka| {
            let partitions = (0..PARTITIONS).map(|at| (TopicPartition::new(topic, at), OffsetSpec::Latest));
            let ends = kafka.admin().list_offsets(Vec::from_iter(partitions), Default::default()).await?;
            let count: i64 = ends.into_values().map(|end| end.unwrap().offset).sum();
            let consumer = kafka.consumer_without_group().auto_offset_reset(AutoOffsetReset::Earliest).build().await?;
            consumer.assign(topic, Vec::from_iter(0..PARTITIONS)).await?;
            let mut records = Vec::new();
            while (records.len() as i64) < count {
                records.extend(consumer.poll(Duration::from_millis(100)).await?);
            }
            records.sort_by_key(|record| (record.partition, record.offset));
            Ok(records)
        })
    }

    /// The code of the compression in the first batch that a topic has on disk.
    pub(super) fn codec(&self, topic: &str) -> u8 {
        const ATTRIBUTES_LOW_BYTE: usize = 22;
        let log = |at| std::fs::read(self.dir.join(format!("data/{topic}-{at}/{:020}.log", 0))).unwrap();
        (0..PARTITIONS).flat_map(log).nth(ATTRIBUTES_LOW_BYTE).unwrap() & 7
    }

    /// The sum of the offsets that a group has committed.
    pub(super) fn committed(&self, group: &str) -> i64 {
        let offsets =
            self.with(async |kafka| kafka.admin().list_consumer_group_offsets(group, Default::default()).await);
        offsets.into_values().filter_map(|answer| answer.unwrap().offset).sum()
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.end();
    }
}
