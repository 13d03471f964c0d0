//! A web service that records its requests, answers as it is told, and fails on demand.

use crate::connectors::nodes::free_address;
use bifro_tests::tls::{Identity, provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::Value;
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Such as `POST /in`.
    pub(crate) line: String,
    /// By their names in lower case.
    pub(crate) headers: HashMap<String, String>,
    pub(crate) body: Vec<u8>,
    pub(crate) at: SystemTime,
    /// The status of its answer.
    pub(crate) status: u16,
}

impl Request {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// The one message of the body, or those of a batch.
    pub(crate) fn messages(&self) -> Vec<Value> {
        match self.json() {
            Value::Array(messages) => messages,
            message => vec![message],
        }
    }
}

/// Gives a status, and further lines of headers with their CRLF.
type Rule = dyn Fn(&Request) -> (u16, String) + Send + Sync;

#[derive(Default)]
struct State {
    rule: Mutex<Option<Arc<Rule>>>,
    tls: Mutex<Option<Arc<ServerConfig>>>,
    requests: Mutex<Vec<Request>>,
    connections: Mutex<Vec<TcpStream>>,
    is_frozen: AtomicBool,
    is_killed: AtomicBool,
}

/// It answers 200 until it has a rule.
pub(crate) struct Service {
    pub(crate) address: SocketAddr,
    state: Arc<State>,
    acceptor: Option<JoinHandle<()>>,
}

impl Service {
    pub(crate) fn new() -> Self {
        let mut service = Self { address: free_address(), state: Arc::default(), acceptor: None };
        service.start();
        service
    }

    pub(crate) fn start(&mut self) {
        let (listener, state) = (TcpListener::bind(self.address).unwrap(), self.state.clone());
        state.is_killed.store(false, SeqCst);
        self.acceptor = Some(std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !state.is_killed.load(SeqCst)) {
                state.connections.lock().unwrap().push(stream.try_clone().unwrap());
                let (tls, state) = (state.tls.lock().unwrap().clone(), state.clone());
                std::thread::spawn(move || match tls {
                    Some(tls) => state.serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream)),
                    None => state.serve(stream),
                });
            }
        }));
    }

    /// Closes its port and its connections.
    pub(crate) fn kill(&mut self) {
        let Some(acceptor) = self.acceptor.take() else {
            return;
        };
        self.state.is_killed.store(true, SeqCst);
        // This wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
        acceptor.join().unwrap();
        self.state.connections.lock().unwrap().drain(..).for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    }

    /// A frozen service handles its requests only after the thaw, whether or not the client still waits.
    pub(crate) fn set_frozen(&self, is_frozen: bool) {
        self.state.is_frozen.store(is_frozen, SeqCst);
    }

    /// New connections use TLS with this certificate.
    pub(crate) fn present(&self, identity: &Identity) {
        let chain = vec![CertificateDer::from_pem_slice(identity.certificate.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).unwrap();
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        *self.state.tls.lock().unwrap() =
            Some(builder.with_no_client_auth().with_single_cert(chain, key).unwrap().into());
    }

    pub(crate) fn answer(&self, status: impl Fn(&Request) -> u16 + Send + Sync + 'static) {
        self.answer_with_headers(move |request| (status(request), String::new()));
    }

    pub(crate) fn answer_with_headers(&self, rule: impl Fn(&Request) -> (u16, String) + Send + Sync + 'static) {
        *self.state.rule.lock().unwrap() = Some(Arc::new(rule));
    }

    /// All requests, in the order of their answers.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.state.requests.lock().unwrap().clone()
    }

    /// The messages that it has answered with 200.
    pub(crate) fn messages(&self) -> Vec<Value> {
        self.requests().iter().filter(|request| request.status == 200).flat_map(Request::messages).collect()
    }

    /// Their payloads, if they have the default body.
    pub(crate) fn payloads(&self) -> Vec<String> {
        self.messages().iter().map(|message| message["payload"].as_str().unwrap().to_owned()).collect()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.set_frozen(false);
        self.kill();
    }
}

impl State {
    fn serve(&self, stream: impl Read + Write) -> Option<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let request = read(&mut stream)?;
            while self.is_frozen.load(SeqCst) {
                std::thread::sleep(Duration::from_millis(20));
            }
            let rule = self.rule.lock().unwrap().clone();
            let (status, headers) = rule.map_or((200, String::new()), |rule| rule(&request));
            self.requests.lock().unwrap().push(Request { status, ..request });
            let answer = format!("HTTP/1.1 {status} Status\r\n{headers}content-length: 0\r\n\r\n");
            stream.get_mut().write_all(answer.as_bytes()).ok()?;
        }
    }
}

fn read(stream: &mut impl BufRead) -> Option<Request> {
    let mut lines = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let line = lines.next()?.strip_suffix(" HTTP/1.1")?.to_owned();
    let header = |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let headers: HashMap<_, _> = lines.map(header).collect::<Option<_>>()?;
    let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).ok()?;
    Some(Request { line, headers, body, at: SystemTime::now(), status: 0 })
}
