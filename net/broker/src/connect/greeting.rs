//! Detects from the first bytes that a client uses another protocol than its listener, usually on the wrong port.

const PROXY_ADVICE: &str =
    "a proxy has sent a PROXY header, which the listener does not expect: set proxy_protocol and proxy_trusted";

/// Prefixes of other protocols, each with advice for the operator.
const GREETINGS: [(&[u8], &str); 4] = [
    (b"\x16\x03", "the client speaks TLS, and the listener does not: use a listener with protocol = \"tls\""),
    (b"GET ", "the client speaks HTTP or WebSocket, and the listener does not: use a listener with protocol = \"ws\""),
    (b"PROXY ", PROXY_ADVICE),
    (b"\r\n\r\n\0\r\nQUIT\n", PROXY_ADVICE),
];

/// Returns advice for the log if `bytes` begin like another known protocol.
pub(crate) fn recognise(bytes: &[u8]) -> Option<&'static str> {
    GREETINGS.iter().find(|(greeting, _)| bytes.starts_with(greeting)).map(|(_, advice)| *advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_sent_to_the_wrong_port_is_recognised() {
        for (bytes, word) in [
            (&b"\x16\x03\x01\x02\x00\x01"[..], "TLS"),
            (b"GET /mqtt HTTP/1.1\r\n", "WebSocket"),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 1 2\r\n", "proxy_protocol"),
            (b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c", "proxy_protocol"),
        ] {
            assert!(recognise(bytes).is_some_and(|advice| advice.contains(word)), "{}", bytes.escape_ascii());
        }
        assert_eq!(recognise(b"\x10\x0d\x00\x04MQTT"), None);
    }
}
