//! The neighbours that involve HTTP: a login service that is slow for one tenant, and a key that floods the API.

use super::{Noise, Site};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub(super) const SLOW_CALLS: &str = "slow calls to the service";
const SLOW_ANSWER: Duration = Duration::from_secs(3);
const REST_AFTER_ANSWER: Duration = Duration::from_millis(200);

/// Admits everybody to the tenant in the user name. It ends when it is dropped.
pub(super) struct LoginService {
    pub(super) address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl LoginService {
    pub(super) fn start(noise: &Arc<Noise>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let service = Self { address: listener.local_addr().expect("it is bound"), is_closed: Arc::default() };
        let (is_closed, noise) = (service.is_closed.clone(), noise.clone());
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten().take_while(|_| !is_closed.load(Ordering::Relaxed)) {
                let noise = noise.clone();
                // An error means that the node has given up the call.
                std::thread::spawn(move || answer(&socket, &noise));
            }
        });
        service
    }
}

impl Drop for LoginService {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // This only wakes the thread.
        let _ = TcpStream::connect(self.address);
    }
}

fn answer(mut socket: &TcpStream, noise: &Noise) -> io::Result<()> {
    let mut reader = BufReader::new(socket);
    reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).for_each(drop);
    let question = serde_json::Deserializer::from_reader(reader).into_iter::<Value>().next();
    let question = question.ok_or(ErrorKind::UnexpectedEof)??;
    let (tenant, user) = question["username"].as_str().and_then(|name| name.split_once('/')).expect("a user name");
    if tenant == "loud" {
        noise.add(SLOW_CALLS, 1);
        std::thread::sleep(SLOW_ANSWER);
    }
    let body = json!({ "result": "allow", "tenant": tenant, "user": user }).to_string();
    let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    socket.write_all((head + &body).as_bytes())
}

/// A request that is repeated whenever it has ended.
struct Caller<'a> {
    kind: &'static str,
    endpoint: SocketAddr,
    request: &'a [u8],
    /// The connection, the bytes that are sent, and whether the status has come.
    call: Option<(TcpStream, usize, bool)>,
    rests_until: Instant,
}

impl Caller<'_> {
    /// Goes on without waiting. Returns the bytes that it has sent.
    fn poll(&mut self, noise: &Noise, scratch: &mut [u8]) -> usize {
        if Instant::now() < self.rests_until {
            return 0;
        }
        let (socket, sent, has_status) = self.call.get_or_insert_with(|| {
            let socket = TcpStream::connect(self.endpoint).expect("the admin listens");
            socket.set_nonblocking(true).expect("a socket option");
            (socket, 0, false)
        });
        let rest = &self.request[*sent..];
        // The read below notices a broken connection.
        let written = if rest.is_empty() { 0 } else { socket.write(&rest[..rest.len().min(256 << 10)]).unwrap_or(0) };
        *sent += written;
        match socket.read(scratch) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => (self.call, self.rests_until) = (None, Instant::now() + REST_AFTER_ANSWER),
            Ok(_) if *has_status => {}
            Ok(_) => {
                *has_status = true;
                noise.add(&format!("{} with status {}", self.kind, String::from_utf8_lossy(&scratch[9..12])), 1);
            }
        }
        written
    }
}

/// Keeps streams, large bodies and slow requests open on each node. The requests start last, or they would take all
/// places of the tenant.
pub(super) fn flood(site: &Site, noise: &Noise) {
    let (api, began) = (&site.loud.apis[0], Instant::now());
    let kinds = [
        ("streams", 16, api.request("GET /streams/tail", &json!({ "filter": "#" }))),
        ("bodies", 16, api.request("POST /publish", &json!({ "topic": "dump", "payload": "b".repeat(8 << 20) }))),
        ("requests", 300, api.request("GET /clients/top", &json!({}))),
    ];
    let mut callers = Vec::new();
    for (order, (kind, count, request)) in (1..).zip(&kinds) {
        let (request, rests_until) = (request.as_bytes(), began + order * Duration::from_millis(200));
        for api in site.loud.apis.iter().cycle().take(count * site.nodes.len()) {
            callers.push(Caller { kind, endpoint: api.address, request, call: None, rests_until });
        }
    }
    let (mut scratch, mut sent) = (vec![0; 64 << 10], 0);
    while !noise.is_over() {
        sent += callers.iter_mut().map(|caller| caller.poll(noise, &mut scratch)).sum::<usize>();
        noise.note_peak("MiB of bodies sent", sent as u64 >> 20);
        std::thread::sleep(Duration::from_millis(20));
    }
}
