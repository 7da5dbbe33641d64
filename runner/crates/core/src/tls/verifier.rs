//! Verifies the certificate of a server, by the policy of the connection.
//!
//! `openssl req -x509` makes a certificate that is its own authority, and often has its name only
//! in the subject. The rules of the web refuse both. curl, Python and Node.js accept such a
//! certificate if it is listed, and so does Hourhand.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};

use super::TlsSetupError;

/// The object identifier of a common name (CN).
const COMMON_NAME_OID: &[u8] = &[0x55, 0x04, 0x03];

/// Which certificates of servers a client accepts.
#[derive(Debug)]
pub enum CertificatePolicy {
    /// A trusted certificate for the server's name. Only a listed certificate may have the name in
    /// its subject.
    Web(TrustedCertificates),
    /// A trusted certificate for the server's name, which may be in its subject: libpq's
    /// `verify-full`.
    NameOrSubject(TrustedCertificates),
    /// A trusted certificate for any name: libpq's `verify-ca`.
    AnyName(TrustedCertificates),
    /// This certificate alone, whatever names and dates it has.
    Pinned(CertificateDer<'static>),
    /// Any certificate: libpq's `require`.
    Any,
}

impl CertificatePolicy {
    /// The settings of a client with this policy. The caller adds the client's certificate, or
    /// none.
    ///
    /// # Errors
    /// When the cryptography supports no safe version of TLS.
    pub fn client(self) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TlsSetupError> {
        let provider = super::provider();
        let verifier = CertificateVerifier {
            policy: self,
            algorithms: provider.signature_verification_algorithms,
        };

        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsSetupError::NoSafeVersion(error.to_string()))?;
        Ok(builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier)))
    }
}

/// The trusted certificates: the listed ones, and those that a listed authority has issued.
#[derive(Debug, Clone)]
pub struct TrustedCertificates {
    webpki_verifier: Arc<WebPkiServerVerifier>,
    pub(super) listed: Arc<[CertificateDer<'static>]>,
}

impl TrustedCertificates {
    /// `None` if none of the certificates is usable.
    pub fn new(listed: Arc<[CertificateDer<'static>]>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());

        let provider = super::provider();
        let webpki_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
                .build()
                .ok()?;
        Some(Self {
            webpki_verifier,
            listed,
        })
    }
}

#[derive(Debug)]
struct CertificateVerifier {
    policy: CertificatePolicy,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateVerifier {
    /// Where any certificate will do, its signature matters only for channel binding, which needs a
    /// readable one.
    fn skips_signature(&self, certificate: &CertificateDer<'_>) -> bool {
        matches!(self.policy, CertificatePolicy::Any) && !is_readable(certificate)
    }
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let trusted = match &self.policy {
            CertificatePolicy::Web(trusted)
            | CertificatePolicy::NameOrSubject(trusted)
            | CertificatePolicy::AnyName(trusted) => trusted,
            CertificatePolicy::Pinned(pinned) if pinned != certificate => {
                return Err(CertificateError::ApplicationVerificationFailure.into());
            }
            CertificatePolicy::Pinned(_) | CertificatePolicy::Any => {
                return Ok(ServerCertVerified::assertion());
            }
        };

        let webpki_result =
            trusted
                .webpki_verifier
                .verify_server_cert(certificate, intermediates, name, ocsp, now);
        let error = match webpki_result {
            Err(Error::InvalidCertificate(error)) if is_ca_used_as_end_entity(&error) => {
                CertificateError::UnknownIssuer
            }
            Err(Error::InvalidCertificate(error)) => error,
            other => return other,
        };

        // webpki checks the dates first, so these errors mean that the dates are valid. After an
        // upgrade of webpki, confirm that order in its `check_issuer_independent_properties`.
        let has_valid_dates = matches!(
            error,
            CertificateError::UnknownIssuer | CertificateError::NotValidForNameContext { .. }
        );
        let is_listed = trusted.listed.iter().any(|listed| listed == certificate);
        let checked = if has_valid_dates && is_listed {
            verify_name(certificate, name)
        } else {
            Err(error.into())
        };

        // The name is checked last, so this error means that all else is valid.
        let has_other_name = matches!(
            checked,
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForNameContext { .. }
            ))
        );
        match self.policy {
            CertificatePolicy::NameOrSubject(_) if has_other_name => {
                verify_name(certificate, name)?
            }
            CertificatePolicy::AnyName(_) if has_other_name => {}
            _ => checked?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.skips_signature(certificate) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.skips_signature(certificate) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// False for X.509 version 1, which `openssl x509 -req` writes by default before OpenSSL 3.2.
pub fn is_readable(certificate: &CertificateDer<'_>) -> bool {
    ParsedCertificate::try_from(certificate).is_ok()
}

/// Whether the certificate was refused because it is that of an authority.
fn is_ca_used_as_end_entity(error: &CertificateError) -> bool {
    let CertificateError::Other(other) = error else {
        return false;
    };
    matches!(
        other.0.downcast_ref(),
        Some(webpki::Error::CaUsedAsEndEntity)
    )
}

/// Checks the name against the certificate's alternative names (SAN), or against its common name if
/// it has none.
fn verify_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let expected = match verify_server_name(&ParsedCertificate::try_from(certificate)?, name) {
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            expected,
            presented,
        })) if presented.is_empty() => expected,
        other => return other,
    };

    let parsed = webpki::EndEntityCert::try_from(certificate).ok();
    let subject = parsed.as_ref().map(|parsed| parsed.subject());
    let presented = match subject.and_then(common_name) {
        Some(common) if common_name_matches(common, name) => return Ok(()),
        Some(common) => vec![format!("CN={common:?}")],
        None => Vec::new(),
    };

    let error = CertificateError::NotValidForNameContext {
        expected,
        presented,
    };
    Err(error.into())
}

/// Whether a common name stands for `name`. In `*.example.com`, the star is one label.
fn common_name_matches(common: &str, name: &ServerName<'_>) -> bool {
    let text = name.to_str();
    match (common.strip_prefix("*."), name) {
        (Some(parent), ServerName::DnsName(_)) => text
            .split_once('.')
            .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
        _ => common.eq_ignore_ascii_case(&text),
    }
}

/// The last common name of a subject, which is a series of `SET { SEQUENCE { identifier, text } }`
/// in DER.
fn common_name(mut subject: &[u8]) -> Option<&str> {
    let mut found = None;
    while let Some(mut set) = take_der_value(&mut subject) {
        while let Some(mut pair) = take_der_value(&mut set) {
            if take_der_value(&mut pair)? == COMMON_NAME_OID {
                found = std::str::from_utf8(take_der_value(&mut pair)?).ok();
            }
        }
    }
    found
}

/// The object identifier of the algorithm with which a certificate is signed.
pub fn signature_algorithm(mut certificate: &[u8]) -> Option<&[u8]> {
    let mut parts = take_der_value(&mut certificate)?;
    let _signed_data = take_der_value(&mut parts)?;
    let mut algorithm = take_der_value(&mut parts)?;
    take_der_value(&mut algorithm)
}

/// Removes the first element from `der`, and returns its value without tag and length.
fn take_der_value<'a>(der: &mut &'a [u8]) -> Option<&'a [u8]> {
    // After the tag comes a length below 128, or 0x81 or 0x82 and a length of one or two bytes.
    let (length, rest) = match *der {
        [_, length @ ..=0x7f, rest @ ..] | [_, 0x81, length, rest @ ..] => {
            (usize::from(*length), rest)
        }
        [_, 0x82, high, low, rest @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), rest),
        _ => return None,
    };

    let (value, rest) = rest.split_at_checked(length)?;
    *der = rest;
    Some(value)
}
