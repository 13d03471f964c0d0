//! Negotiates the [`LinkVersion`] by ALPN.

use super::LinkVersion;
use quinn_proto::Connection;
use quinn_proto::crypto::rustls::HandshakeData;

/// The ALPN name of a version.
pub(super) fn alpn(version: LinkVersion) -> Vec<u8> {
    format!("bifro-links/{}", version.0).into_bytes()
}

/// The version that a completed handshake has negotiated.
pub(super) fn negotiated(connection: &Connection, supported: &[LinkVersion]) -> Option<LinkVersion> {
    let data = connection.crypto_session().handshake_data()?.downcast::<HandshakeData>().ok()?;
    let agreed = data.protocol?;
    supported.iter().copied().find(|&version| alpn(version) == agreed)
}
