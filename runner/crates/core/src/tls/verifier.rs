//! Verifies the certificate of a server: it comes from a trusted authority, or is itself among the trusted certificates.
//!
//! `openssl req -x509` makes a certificate that is its own authority, and often has its name only in the subject. The
//! rules of the web refuse both. curl, Python and Node.js accept such a certificate if it is listed, and so does Hourhand.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// The object identifier of a common name (CN).
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

#[derive(Debug)]
pub(super) struct Verifier {
    web: Arc<WebPkiServerVerifier>,
    listed: Arc<[CertificateDer<'static>]>,
}

impl Verifier {
    /// `None` if none of the certificates is usable.
    pub(super) fn new(listed: Arc<[CertificateDer<'static>]>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        let provider = super::provider();
        let web = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().ok()?;
        Some(Self { web, listed })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let why = match self.web.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(why)) if is_authority(&why) => CertificateError::UnknownIssuer,
            Err(Error::InvalidCertificate(why)) => why,
            other => return other,
        };
        // webpki checks the dates first, so these errors mean that the dates are valid.
        let is_current =
            matches!(why, CertificateError::UnknownIssuer | CertificateError::NotValidForNameContext { .. });
        if is_current && self.listed.iter().any(|listed| listed == certificate) {
            return verify_name(certificate, name).map(|()| ServerCertVerified::assertion());
        }
        Err(why.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.web.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.web.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.web.supported_verify_schemes()
    }
}

/// Whether the certificate was refused because it is that of an authority.
fn is_authority(why: &CertificateError) -> bool {
    let CertificateError::Other(other) = why else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

/// Checks the name against the certificate's alternative names (SAN), or against its common name if it has none.
///
/// # Errors
/// When the certificate is for other names.
pub fn verify_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    match verify_server_name(&ParsedCertificate::try_from(certificate)?, name) {
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented }))
            if presented.is_empty() =>
        {
            let parsed = webpki::EndEntityCert::try_from(certificate).ok();
            let common = parsed.as_ref().and_then(|parsed| common_name(parsed.subject()));
            if common.is_some_and(|common| names(common, name)) {
                return Ok(());
            }
            let presented = common.iter().map(|common| format!("CN={common:?}")).collect();
            Err(CertificateError::NotValidForNameContext { expected, presented }.into())
        }
        other => other,
    }
}

/// Whether a common name stands for `name`. In `*.example.com`, the star is one label.
fn names(common: &str, name: &ServerName<'_>) -> bool {
    let text = name.to_str();
    match (common.strip_prefix("*."), name) {
        (Some(parent), ServerName::DnsName(_)) => {
            text.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        _ => common.eq_ignore_ascii_case(&text),
    }
}

/// The last common name of a subject, which is a series of `SET { SEQUENCE { identifier, text } }` in DER.
fn common_name(mut subject: &[u8]) -> Option<&str> {
    let mut found = None;
    while let Some(mut set) = take_value(&mut subject) {
        while let Some(mut pair) = take_value(&mut set) {
            if take_value(&mut pair)? == COMMON_NAME {
                found = std::str::from_utf8(take_value(&mut pair)?).ok();
            }
        }
    }
    found
}

/// The object identifier of the algorithm with which a certificate is signed.
pub fn signature_algorithm(mut certificate: &[u8]) -> Option<&[u8]> {
    let mut parts = take_value(&mut certificate)?;
    take_value(&mut parts)?;
    take_value(&mut take_value(&mut parts)?)
}

/// Removes the first element from `der`, and returns its value without tag and length.
fn take_value<'a>(der: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = match *der {
        [_, length @ ..=0x7f, rest @ ..] | [_, 0x81, length, rest @ ..] => (usize::from(*length), rest),
        [_, 0x82, high, low, rest @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), rest),
        _ => return None,
    };
    let (value, rest) = rest.split_at_checked(length)?;
    *der = rest;
    Some(value)
}
