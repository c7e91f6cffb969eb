//! Reads a certificate's name and expiry, and checks it against its key.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use std::time::SystemTime;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader};

/// Every daemon's certificate has this name, and no other certificate does. Clients check it in place of the address, so a daemon
/// may move. The hello then says which daemon it is. Nobody can register a name under `.internal`.
pub const DAEMON_NAME: &str = "daemon.ironpage.internal";

// rustls marks ring as deprecated because it has no post-quantum key exchange. The alternative takes minutes to build.
#[allow(deprecated)]
pub(crate) fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Offers only X25519. A rustls server chooses P-384 whenever it is offered (`choose_suite_and_kx_group`), and ring has no fast
/// code for that.
pub(crate) fn client_provider() -> rustls::crypto::CryptoProvider {
    let mut provider = provider();
    provider.kx_groups.retain(|group| group.name() == rustls::NamedGroup::X25519);
    provider
}

pub(crate) fn daemon_name() -> ServerName<'static> {
    ServerName::try_from(DAEMON_NAME).expect("this is a valid name")
}

/// The name that the certificates of a joined machine have.
pub fn machine_name(id: u64) -> String {
    format!("m{id}.machine.ironpage.internal")
}

pub(crate) fn is_of_daemon(certificate: &CertificateDer<'_>) -> bool {
    has_any_name(certificate, [daemon_name()].iter())
}

/// This only reads the names. It does not check the signature.
pub(crate) fn has_any_name<'a>(
    certificate: &CertificateDer<'_>,
    mut names: impl Iterator<Item = &'a ServerName<'static>>,
) -> bool {
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|parsed| names.any(|name| rustls::client::verify_server_name(&parsed, name).is_ok()))
}

/// When the first certificate in a PEM file expires. `None` if it has none.
pub fn expiry(pem: &[u8]) -> Option<SystemTime> {
    let certificate = CertificateDer::from_pem_slice(pem).ok()?;
    // RFC 5280, 4.1: the validity is the fifth field of the signed part, and has two times.
    yasna::parse_der(&certificate, |whole| nth(whole, 0, |signed| nth(signed, 4, |validity| nth(validity, 1, time)))).ok()
}

/// Checks that a PEM text has a certificate, and the key that belongs to it.
pub fn check_pair(pem: &[u8]) -> Result<(), &'static str> {
    let certificate = CertificateDer::from_pem_slice(pem).map_err(|_| "there is no certificate in PEM format")?;
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| "there is no key in PEM format, or it has a passphrase")?;
    // OpenSSL knows more kinds of keys and certificates than rustls does, so only a certain mismatch counts.
    match CertifiedKey::from_der(vec![certificate], key, &provider()) {
        Err(rustls::Error::InconsistentKeys(_)) => Err("the key does not belong to the certificate"),
        _ => Ok(()),
    }
}

/// Reads one field of a sequence, and skips the others.
fn nth<T>(sequence: BERReader<'_, '_>, index: usize, read: impl FnOnce(BERReader<'_, '_>) -> ASN1Result<T>) -> ASN1Result<T> {
    sequence.read_sequence(|fields| {
        (0..index).try_for_each(|_| fields.next().read_der().map(drop))?;
        let value = read(fields.next())?;
        while fields.read_optional(|field| field.read_der())?.is_some() {}
        Ok(value)
    })
}

fn time(field: BERReader<'_, '_>) -> ASN1Result<SystemTime> {
    Ok(match field.lookahead_tag()? {
        TAG_UTCTIME => (*field.read_utctime()?.datetime()).into(),
        _ => (*field.read_generalized_time()?.datetime()).into(),
    })
}
