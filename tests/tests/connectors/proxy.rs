//! A TCP proxy between a connector and its target, which fails as networks do.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// Forwards connections until it is dropped.
pub(crate) struct Proxy {
    /// Where it listens.
    pub(crate) address: SocketAddr,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    is_cut: AtomicBool,
    has_ended: AtomicBool,
    /// The answer to a request with these bytes is to be swallowed.
    marker: Mutex<Option<Vec<u8>>>,
    swallowed: AtomicUsize,
    links: Mutex<Vec<Weak<Link>>>,
}

/// A connection through the proxy.
struct Link {
    client: TcpStream,
    target: TcpStream,
    /// A stream cannot have a gap, so it stays silent after it has lost bytes.
    has_lost: AtomicBool,
    loses_answer: AtomicBool,
}

impl Proxy {
    /// The target need not listen yet. While it does not, connections are closed at once.
    pub(crate) fn to(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self { address: listener.local_addr().unwrap(), state: Arc::default() };
        let state = proxy.state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !state.has_ended.load(SeqCst)) {
                let Ok(target) = TcpStream::connect(target) else { continue };
                let _ = (client.set_nodelay(true), target.set_nodelay(true));
                let link = Arc::new(Link { client, target, has_lost: false.into(), loses_answer: false.into() });
                state.links.lock().unwrap().push(Arc::downgrade(&link));
                for is_answer in [false, true] {
                    let (state, link) = (state.clone(), link.clone());
                    std::thread::spawn(move || link.forward(&state, is_answer));
                }
            }
        });
        proxy
    }

    /// Drops all bytes silently. Neither side learns that the other has closed.
    pub(crate) fn cut(&self) {
        self.state.is_cut.store(true, SeqCst);
    }

    /// Ends a cut. Connections that have lost bytes stay silent until one side closes them.
    pub(crate) fn mend(&self) {
        self.state.is_cut.store(false, SeqCst);
    }

    /// Forwards the next request that contains `marker`, swallows the target's answer, and closes that connection.
    pub(crate) fn swallow_answer_to(&self, marker: &[u8]) {
        *self.state.marker.lock().unwrap() = Some(marker.to_vec());
    }

    /// How many answers it has swallowed.
    pub(crate) fn swallowed(&self) -> usize {
        self.state.swallowed.load(SeqCst)
    }

    /// Makes the open connections silent, as a firewall does that has forgotten them.
    pub(crate) fn forget_all(&self) {
        self.state
            .links
            .lock()
            .unwrap()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|link| link.has_lost.store(true, SeqCst));
    }

    /// Closes all connections.
    pub(crate) fn close_all(&self) {
        self.state.links.lock().unwrap().drain(..).filter_map(|link| link.upgrade()).for_each(|link| link.close());
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.has_ended.store(true, SeqCst);
        self.mend();
        self.close_all();
        // This wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
    }
}

impl Link {
    fn forward(&self, state: &State, is_answer: bool) {
        let (mut from, mut to) = if is_answer { (&self.target, &self.client) } else { (&self.client, &self.target) };
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let (bytes, is_cut) = (&buffer[..length], state.is_cut.load(SeqCst));
            if self.has_lost.fetch_or(is_cut, SeqCst) || is_cut {
                continue;
            }
            if is_answer && self.loses_answer.load(SeqCst) {
                state.swallowed.fetch_add(1, SeqCst);
                break;
            }
            let is_marked = |marker: &mut Vec<u8>| (0..length).any(|at| bytes[at..].starts_with(marker));
            if !is_answer && state.marker.lock().unwrap().take_if(is_marked).is_some() {
                self.loses_answer.store(true, SeqCst);
            }
            if to.write_all(bytes).is_err() {
                break;
            }
        }
        while state.is_cut.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(20));
        }
        self.close();
    }

    fn close(&self) {
        // Either may be closed already.
        let _ = (self.client.shutdown(Shutdown::Both), self.target.shutdown(Shutdown::Both));
    }
}
