//! TLS of the client.

use super::error::CtlError;
use super::options::ConnectOptions;
use bifro_access::auth::http_client::roots;
use bifro_transport::any_server::AnyServer;
use bifro_transport::stage::tls::PemFile;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::net::TcpStream;
use std::sync::Arc;

/// Wraps a connected socket; the handshake happens with the first bytes.
///
/// # Errors
/// A file cannot be used, or else [`CtlError::Tls`].
pub(crate) fn wrap(
    options: &ConnectOptions,
    socket: TcpStream,
) -> Result<StreamOwned<ClientConnection, TcpStream>, CtlError> {
    let fail = |problem: String| CtlError::Tls { server: options.server(), problem };
    let provider = Arc::new(bifro_transport::stage::tls::classical_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| fail(error.to_string()))?;
    let builder = if options.insecure {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer::new(provider)))
    } else {
        builder.with_root_certificates(roots(options.cafile.as_deref())?)
    };
    let config = match (&options.cert, &options.key) {
        (Some(cert), Some(key)) => {
            let (chain, key) = (PemFile::read(cert)?.certificates()?, PemFile::read(key)?.private_key()?);
            builder.with_client_auth_cert(chain, key).map_err(|error| fail(error.to_string()))?
        }
        _ => builder.with_no_client_auth(),
    };
    let name = ServerName::try_from(options.host.host.clone()).map_err(|error| fail(error.to_string()))?;
    let connection = ClientConnection::new(Arc::new(config), name).map_err(|error| fail(error.to_string()))?;
    Ok(StreamOwned::new(connection, socket))
}
