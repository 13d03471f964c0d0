//! A client of the management API, and `bifroctl` pointed at it.

use crate::{Broker, Client, ConnectOptions, PATIENCE, http, process};
use bifro_core::client::Version;
use bifro_mqtt::reason::Reason;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

thread_local! {
    /// The keys that the test on this thread has made.
    static KEYS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn keys_of_test() -> Vec<String> {
    KEYS.with_borrow(Vec::clone)
}

/// The API of a node.
#[derive(Clone, Debug)]
pub struct Api {
    /// The admin endpoint.
    pub address: SocketAddr,
    /// The key for `Authorization`.
    pub key: Option<String>,
    /// More lines of headers, each with its CRLF.
    pub headers: String,
}

impl Api {
    /// Without a key.
    pub fn of(broker: &Broker) -> Self {
        Self { address: broker.address("admin"), key: None, headers: String::new() }
    }

    /// Makes a key, and returns a client that uses it.
    #[must_use]
    pub fn with_new_key(&self, name: &str, role: &str, tenant: Option<&str>) -> Self {
        let created = self.ok("POST /keys", &json!({ "name": name, "role": role, "tenant": tenant }));
        let key = created["key"].as_str().map(str::to_owned);
        KEYS.with_borrow_mut(|keys| keys.extend(key.clone()));
        Self { key, ..self.clone() }
    }

    /// The bytes of a request such as `GET /clients`. The fields go into the query of GET and DELETE, else the body.
    pub fn request(&self, operation: &str, fields: &Value) -> String {
        let (method, route) = operation.split_once(' ').expect("a method and a route");
        let (mut query, mut body) = (String::new(), String::new());
        if matches!(method, "GET" | "DELETE") {
            for (name, value) in fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
                let _ = write!(query, "{}{name}=", if query.is_empty() { '?' } else { '&' });
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                query.extend(text.bytes().map(|byte| format!("%{byte:02X}")));
            }
        } else {
            body = fields.to_string();
        }
        let key = self.key.as_ref().map_or_default(|key| format!("Authorization: Bearer {key}\r\n"));
        format!(
            "{method} /api/v1{route}{query} HTTP/1.0\r\n{key}{}Content-Length: {}\r\n\r\n{body}",
            self.headers,
            body.len()
        )
    }

    /// The same with HTTP/1.1, which allows the node to keep the connection open.
    pub fn lasting_request(&self, operation: &str, fields: &Value) -> String {
        self.request(operation, fields).replacen("HTTP/1.0", "HTTP/1.1\r\nHost: localhost", 1)
    }

    /// Status and answer of a request. A failure must come as a problem document.
    pub fn call(&self, operation: &str, fields: &Value) -> (u16, Value) {
        let http::Answer { status, head, body } = http::send(self.address, self.request(operation, fields).as_bytes());
        assert_eq!(status != 200, head.contains("application/problem+json"), "{operation}: {status} {head} {body}");
        (status, serde_json::from_str(&body).unwrap_or_else(|error| panic!("{operation}: {error}: {body}")))
    }

    /// The answer of a request that must succeed.
    pub fn ok(&self, operation: &str, fields: &Value) -> Value {
        let (status, answer) = self.call(operation, fields);
        assert_eq!(status, 200, "{operation} {fields}: {answer}");
        answer
    }

    /// The status of a request, and the field that its problem names.
    pub fn refusal(&self, operation: &str, fields: &Value) -> (u16, String) {
        let (status, answer) = self.call(operation, fields);
        (status, answer["field"].as_str().unwrap_or_default().to_owned())
    }

    /// Repeats a request until it succeeds with an answer that is `wanted`.
    pub fn until(&self, operation: &str, fields: &Value, wanted: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            match self.call(operation, fields) {
                (200, answer) if wanted(&answer) => return answer,
                (_, answer) => assert!(began.elapsed() < 3 * PATIENCE, "{operation} {fields}: {answer}"),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The items of all pages of a list.
    pub fn list(&self, route: &str, query: &Value) -> Vec<Value> {
        let (mut query, mut items) = (query.clone(), Vec::new());
        loop {
            let mut page = self.ok(&format!("GET {route}"), &query);
            items.append(page["items"].as_array_mut().expect("a list"));
            query["cursor"] = page["next_cursor"].take();
            if query["cursor"].is_null() {
                return items;
            }
        }
    }

    /// The text at `pointer` of each item of a list, sorted.
    pub fn column(&self, route: &str, query: &Value, pointer: &str) -> Vec<String> {
        let text = |item: Value| item.pointer(pointer).and_then(Value::as_str).expect("a text").to_owned();
        let mut texts: Vec<_> = self.list(route, query).into_iter().map(text).collect();
        texts.sort_unstable();
        texts
    }

    /// Opens a stream, and waits for its first event.
    pub fn stream(&self, route: &str, query: &Value) -> Events {
        let mut socket = TcpStream::connect(self.address).expect("the admin listens");
        socket.write_all(self.request(&format!("GET {route}"), query).as_bytes()).expect("it takes a request");
        let (lines, (sender, received)) =
            (BufReader::new(socket.try_clone().expect("a socket")).lines(), mpsc::channel());
        std::thread::spawn(move || {
            let mut id = String::new();
            for line in lines.map_while(Result::ok) {
                id = line.strip_prefix("id: ").map_or(id, str::to_owned);
                if let Some(data) = line.strip_prefix("data: ") {
                    let _ = sender.send((id.clone(), serde_json::from_str(data).expect("an event is JSON")));
                }
            }
        });
        let mut events = Events { socket, received, last_id: String::new() };
        assert_eq!(events.take()["event"], "started");
        events
    }

    /// `bifroctl`, with address and key in its environment.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(process::binaries().join("bifroctl"));
        command.args(arguments).env("BIFROCTL_URL", self.address.to_string()).env("XDG_CONFIG_HOME", "/nonexistent");
        command.env("BIFROCTL_KEY", self.key.as_deref().unwrap_or_default());
        command
    }

    /// Runs `bifroctl`, which must end with `code`. Returns standard output if that is 0, else standard error.
    pub fn ctl(&self, arguments: &[&str], code: i32) -> String {
        let output = self.command(arguments).output().expect("bifroctl runs");
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(if code == 0 { &output.stdout } else { &output.stderr }).into_owned()
    }
}

/// A TCP listener that admits the users of the API.
pub const USERS_LISTENER: &str = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"users\"]\n";

/// A user of the API, with its password.
#[derive(Clone, Debug)]
pub struct Device {
    /// Its user name in CONNECT.
    pub login: String,
    /// Its password.
    pub secret: String,
}

impl Device {
    /// Adds a user with a generated secret.
    pub fn add(api: &Api, tenant: &str, user: &str) -> Self {
        Self::of(&api.ok("POST /users", &json!({ "tenant": tenant, "user": user })))
    }

    /// Takes login and secret from an answer.
    pub fn of(answer: &Value) -> Self {
        let [login, secret] = ["login", "secret"].map(|field| answer[field].as_str().expect("a text").to_owned());
        Self { login, secret }
    }

    /// Connects with these options.
    ///
    /// # Errors
    /// The reason in CONNACK.
    pub fn connect_with(&self, address: SocketAddr, options: ConnectOptions) -> Result<Client, Reason> {
        let mut client = Client::open(address, options.version);
        let credentials = Some((self.login.clone(), self.secret.clone()));
        client.login(&ConnectOptions { credentials, ..options }).map(|_| client)
    }

    /// Connects by MQTT 5 with a clean session and an assigned client id.
    ///
    /// # Errors
    /// The reason in CONNACK.
    pub fn connect(&self, address: SocketAddr) -> Result<Client, Reason> {
        self.connect_with(address, ConnectOptions::new(Version::V5, ""))
    }
}

/// An open stream.
#[derive(Debug)]
pub struct Events {
    socket: TcpStream,
    received: mpsc::Receiver<(String, Value)>,
    /// The id of the event that was taken last.
    pub last_id: String,
}

impl Events {
    /// The next event, if one comes in time.
    ///
    /// # Errors
    /// None has come, or the stream has ended.
    pub fn within(&mut self, patience: Duration) -> Result<Value, mpsc::RecvTimeoutError> {
        let event;
        (self.last_id, event) = self.received.recv_timeout(patience)?;
        Ok(event)
    }

    /// The next event.
    pub fn take(&mut self) -> Value {
        self.within(2 * PATIENCE).expect("an event")
    }

    /// The events up to the first that is `wanted`.
    pub fn through(&mut self, wanted: impl Fn(&Value) -> bool) -> Vec<Value> {
        let mut events = vec![self.take()];
        while !events.last().is_some_and(&wanted) {
            events.push(self.take());
        }
        events
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        // The node may have closed it.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}
