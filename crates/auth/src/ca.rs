//! The private certificate authority. Everything goes in and out as PEM; the caller keeps the files.

use crate::certificate::DAEMON_NAME;
use crate::error::Error;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use std::ops::Range;
use std::time::{Duration, SystemTime};

/// A certificate is valid from this long before it was made, because clocks differ.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// The kind of server that a certificate identifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder {
    /// It has all rights in the cluster.
    Daemon,
    /// It only proves an address to clients, and has no rights.
    Postgres,
}

pub struct Ca(Issuer<'static, KeyPair>);

/// rcgen's default is P-384, for which ring has no fast code: a handshake then takes milliseconds.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn failed(error: rcgen::Error) -> Error {
    Error::Make { what: "a certificate", why: error.to_string() }
}

fn named(mut params: CertificateParams, name: &str, valid: Range<SystemTime>) -> CertificateParams {
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = ((valid.start - CLOCK_SKEW).into(), valid.end.into());
    params
}

fn own_params(valid: Range<SystemTime>) -> CertificateParams {
    let mut params = named(CertificateParams::default(), "Ironpage authority", valid);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

impl Ca {
    /// Makes a new CA. Returns its certificate and its key.
    pub fn generate(valid: Range<SystemTime>) -> Result<(String, String), Error> {
        let key = new_key().map_err(failed)?;
        Ok((own_params(valid).self_signed(&key).map_err(failed)?.pem(), key.serialize_pem()))
    }

    /// `None` if the text has no key.
    pub fn with_key(pem: &str) -> Option<Ca> {
        // An issuer only uses the name of these parameters, not their times.
        let any = SystemTime::UNIX_EPOCH + CLOCK_SKEW;
        Some(Ca(Issuer::new(own_params(any..any), KeyPair::from_pem(pem).ok()?)))
    }

    /// Makes a certificate and a new key, in one text. `addresses` are the host names and IP addresses that clients may check.
    pub fn issue(&self, holder: Holder, name: &str, addresses: &[String], valid: Range<SystemTime>) -> Result<String, Error> {
        let mut addresses: Vec<_> = addresses.iter().filter(|address| !is_reserved(address)).cloned().collect();
        addresses.extend((holder == Holder::Daemon).then(|| DAEMON_NAME.into()));
        let mut params = named(CertificateParams::new(addresses).map_err(failed)?, name, valid);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.extended_key_usages.extend((holder == Holder::Daemon).then_some(ExtendedKeyUsagePurpose::ClientAuth));
        let key = new_key().map_err(failed)?;
        Ok(params.signed_by(&key, &self.0).map_err(failed)?.pem() + &key.serialize_pem())
    }

    /// Makes a certificate for a key that stays on its machine. `names` say which machine that is, and its roles. It has the
    /// rights of a daemon only if they include [`DAEMON_NAME`].
    pub fn certify(&self, public_key: &[u8], name: &str, names: Vec<String>, valid: Range<SystemTime>) -> Result<String, Error> {
        let own = Some(name.to_string()).filter(|name| !is_reserved(name));
        let mut params =
            named(CertificateParams::new(Vec::from_iter(own.into_iter().chain(names))).map_err(failed)?, name, valid);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params.signed_by(&PublicKey(public_key), &self.0).map_err(failed)?.pem())
    }
}

/// A new private key, in PEM format.
pub fn generate_key() -> Result<String, Error> {
    Ok(new_key().map_err(failed)?.serialize_pem())
}

/// The public half of such a key, for [`Ca::certify`]. `None` if the text has no key.
pub fn public_key(pem: &str) -> Option<Vec<u8>> {
    Some(KeyPair::from_pem(pem).ok()?.public_key_raw().to_vec())
}

struct PublicKey<'a>(&'a [u8]);

impl rcgen::PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// Whether a certificate with this name would pass for a daemon's. That includes a wildcard.
fn is_reserved(address: &str) -> bool {
    address.trim_end_matches('.').to_ascii_lowercase().ends_with(".ironpage.internal")
}
