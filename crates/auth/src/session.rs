//! One TLS 1.3 connection, as a state machine.

use crate::certificate::daemon_name;
use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use std::io::{BufRead, Write};
use std::sync::Arc;

/// Why a connection must end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("TLS failed: {0}")]
pub struct TlsError(String);

impl TlsError {
    pub(crate) fn of(error: impl ToString) -> TlsError {
        TlsError(error.to_string())
    }
}

/// Whether a connection that begins with this byte is TLS. 22 is the content type of a handshake (RFC 8446, 5.1).
pub fn is_tls(first: u8) -> bool {
    first == 22
}

/// Encrypts and decrypts the bytes of one connection. The caller moves them to and from the socket, in the order in which it got
/// them from here.
pub struct Session(Connection);

impl Session {
    pub(crate) fn with_client_config(config: Arc<ClientConfig>) -> Result<Session, TlsError> {
        Ok(Session::new(ClientConnection::new(config, daemon_name()).map_err(explain)?.into()))
    }

    pub(crate) fn with_server_name(config: Arc<ClientConfig>, host: &str) -> Result<Session, TlsError> {
        let name = host.to_string().try_into().map_err(TlsError::of)?;
        Ok(Session::new(ClientConnection::new(config, name).map_err(TlsError::of)?.into()))
    }

    pub(crate) fn with_server_config(config: Option<Arc<ServerConfig>>) -> Result<Session, TlsError> {
        let config = config.ok_or_else(|| TlsError("this server has no identity.pem".into()))?;
        Ok(Session::new(ServerConnection::new(config).map_err(explain)?.into()))
    }

    fn new(mut connection: Connection) -> Session {
        // The callers limit what they send, and take all output at once.
        connection.set_buffer_limit(None);
        Session(connection)
    }

    pub fn is_handshaking(&self) -> bool {
        self.0.is_handshaking()
    }

    /// The certificate that the other side has proved.
    pub(crate) fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.0.peer_certificates().filter(|_| !self.is_handshaking())?.first()
    }

    /// Takes bytes from the socket, and appends what they decrypt to. After an error, [`Session::flush`] gives the alert.
    pub fn receive(&mut self, mut wire: &[u8], plain: &mut Vec<u8>) -> Result<(), TlsError> {
        while !wire.is_empty() {
            // rustls takes nothing after the other side has said goodbye.
            if self.0.read_tls(&mut wire).map_err(|error| TlsError(error.to_string()))? == 0 {
                break;
            }
            self.0.process_new_packets().map_err(explain)?;
            let mut reader = self.0.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                let length = chunk.len();
                plain.extend_from_slice(chunk);
                reader.consume(length);
            }
        }
        Ok(())
    }

    /// Encrypts `plain`, and appends it to `wire`. During the handshake it waits here for a later [`Session::flush`].
    /// Fails once [`Session::receive`] has failed.
    pub fn send(&mut self, plain: &[u8], wire: &mut Vec<u8>) -> Result<(), TlsError> {
        self.0.writer().write_all(plain).map_err(|error| TlsError(error.to_string()))?;
        self.flush(wire);
        Ok(())
    }

    /// Appends all bytes that wait for the socket.
    pub fn flush(&mut self, wire: &mut Vec<u8>) {
        while self.0.wants_write() {
            self.0.write_tls(wire).expect("a vector takes any bytes");
        }
    }

    /// Appends the notice that nothing more follows.
    pub fn close(&mut self, wire: &mut Vec<u8>) {
        self.0.send_close_notify();
        self.flush(wire);
    }
}

/// Adds the usual cause and its fix.
fn explain(error: rustls::Error) -> TlsError {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
    let hint = match &error {
        InvalidMessage(rustls::InvalidMessage::InvalidContentType) => "the other side does not use TLS; give it credentials too",
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)
        | AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "the two sides have certificates from different CAs; compare their ca.crt"
        }
        InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "the other side's certificate has expired; run `ironpage certs renew`, and copy the result there"
        }
        AlertReceived(AlertDescription::CertificateExpired) => {
            "this side's certificate has expired, or a clock is wrong; run `ironpage certs renew`, and copy the result here"
        }
        InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            "this machine's clock is probably behind"
        }
        InvalidCertificate(CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }) => {
            "the other side is not the expected server; check the address"
        }
        _ => return TlsError(error.to_string()),
    };
    TlsError(format!("{error} ({hint})"))
}
