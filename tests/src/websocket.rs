//! MQTT over WebSocket, by way of a third-party library.

use crate::PATIENCE;
use crate::client::Stream;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tungstenite::client::IntoClientRequest;
use tungstenite::{Message, WebSocket};

/// The bytes of the binary messages.
#[derive(Debug)]
pub struct WebSocketStream {
    socket: WebSocket<TcpStream>,
    unread: VecDeque<u8>,
}

impl WebSocketStream {
    /// Upgrades a connection.
    ///
    /// # Panics
    /// If the broker refuses.
    pub fn over(stream: TcpStream) -> Self {
        let address = stream.peer_addr().expect("it is connected");
        stream.set_read_timeout(Some(PATIENCE)).expect("a positive timeout");
        let mut request = format!("ws://{address}/mqtt").into_client_request().expect("a request");
        request.headers_mut().insert("Sec-WebSocket-Protocol", "mqtt".parse().expect("a header"));
        Self { socket: tungstenite::client(request, stream).expect("an upgrade").0, unread: VecDeque::new() }
    }
}

impl Read for WebSocketStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            if let Message::Binary(bytes) = self.socket.read().map_err(io::Error::other)? {
                self.unread.extend(bytes);
            }
        }
        self.unread.read(buffer)
    }
}

impl Write for WebSocketStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send(Message::binary(bytes.to_vec())).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Stream for WebSocketStream {
    fn set_timeout(&mut self, timeout: Duration) {
        self.socket.get_mut().set_timeout(timeout);
    }
}
