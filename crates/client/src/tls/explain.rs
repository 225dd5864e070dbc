//! Turns the error of a handshake into a message for the operator.

use dqlitepy_trust::algorithm;
use dqlitepy_trust::certificate::Moment;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use super::NOT_ACCEPTED;
use super::fault::{Fault, Reason};

/// Converts a rustls error to a `Fault`. `is_first` is true if no application data was received before the error. `is_client` is
/// true if the peer is a client rather than a node.
pub(super) fn explain(error: &Error, is_first: bool, is_client: bool) -> Fault {
    let peer = if is_client { "client" } else { "node" };
    let (reason, message) = match error {
        Error::InvalidCertificate(refusal) => (Reason::Certificate, unacceptable(refusal, peer)),
        Error::NoCertificatesPresented => (Reason::Certificate, format!("the {peer} presented no certificate")),
        Error::AlertReceived(alert) => (Reason::Refused, refused(*alert, peer)),
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType
            | InvalidMessage::UnknownProtocolVersion
            | InvalidMessage::MessageTooLarge,
        ) if is_first => (Reason::Plain, format!("the {peer} does not speak TLS")),
        Error::PeerIncompatible(why) => (
            Reason::Protocol,
            format!("the {peer} and this side have no version or cipher of TLS in common: {why:?}"),
        ),
        other => (Reason::Protocol, other.to_string()),
    };
    Fault {
        reason,
        message,
        is_first,
    }
}

fn unacceptable(refusal: &CertificateError, peer: &str) -> String {
    let moment = |time: &rustls::pki_types::UnixTime| Moment(i64::try_from(time.as_secs()).unwrap_or(i64::MAX));
    match refusal {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the {peer}'s certificate expired on {}", moment(not_after))
        }
        CertificateError::NotValidYetContext { not_before, time } => format!(
            "the {peer}'s certificate is not valid before {}, and the clock of this host says {}",
            moment(not_before),
            moment(time)
        ),
        CertificateError::UnknownIssuer => {
            format!("the {peer}'s certificate is neither in the trusted pool nor signed by a certificate of it")
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the {peer}'s certificate is valid for {}, but the address says {}",
            list(presented),
            expected.to_str()
        ),
        CertificateError::InvalidPurposeContext { .. } => {
            format!("the {peer}'s certificate was not made for a {peer} (its extended key usage says so)")
        }
        CertificateError::InvalidPurpose => format!("the {peer}'s certificate is not that of a member"),
        CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id, ..
        } => format!("the {peer}'s certificate {}", unsupported(signature_algorithm_id, None)),
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            signature_algorithm_id,
            public_key_algorithm_id,
        } => format!(
            "the {peer}'s certificate {}",
            unsupported(signature_algorithm_id, Some(algorithm::name(public_key_algorithm_id)))
        ),
        CertificateError::Other(cause) => format!("the {peer}'s certificate {}", flaw(&format!("{:?}", cause.0))),
        other => format!("the {peer}'s certificate is not accepted: {other}"),
    }
}

/// Returns a message for a certificate error that has no variant of its own in rustls. `name` is the error's variant name in the
/// `webpki` crate.
fn flaw(name: &str) -> String {
    let known = match name {
        "CaUsedAsEndEntity" => {
            "is marked as an authority (CA:TRUE), and such a certificate is accepted only if the trusted pool lists it. \
             What to do: issue it with basicConstraints=CA:FALSE"
        }
        "EndEntityUsedAsCa" => {
            "is signed by a certificate that is not marked as an authority. What to do: issue that one with \
             basicConstraints=CA:TRUE"
        }
        "UnsupportedCertVersion" => {
            "has no extensions (X.509 version 1). What to do: issue it with a subjectAltName, which makes it version 3"
        }
        "PathLenConstraintViolated" => "has more authorities in its chain than the pathlen of one of them allows",
        "NameConstraintViolation" => "has a name that the nameConstraints of its authority do not allow",
        "UnsupportedCriticalExtension" => "has a critical extension that is not supported",
        "MaximumPathDepthExceeded" => "has too many intermediate certificates in its chain",
        other => return format!("is not accepted: {other}"),
    };
    known.to_owned()
}

/// Returns the phrase "is signed using ..." for an error message about an unsupported signature algorithm. `signature` is the
/// encoded algorithm identifier. `key` names the type of the signer's key, if the message should mention that type.
pub(super) fn unsupported(signature: &[u8], key: Option<String>) -> String {
    let key = key
        .map(|key| format!(" by a key of the type {key}"))
        .unwrap_or_default();
    format!(
        "is signed using {}{key}, which is not supported; {}",
        algorithm::name(signature),
        algorithm::SUPPORTED
    )
}

fn refused(alert: AlertDescription, peer: &str) -> String {
    let why = match alert {
        AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
        AlertDescription::UnknownCA => "it is neither in the trusted pool there nor signed by a certificate of it",
        AlertDescription::BadCertificate if peer == "client" => {
            "it is not valid for the name by which the node was called"
        }
        AlertDescription::DecryptError => "its signature cannot be verified there",
        AlertDescription::CertificateRequired => "there is none",
        AlertDescription::UnsupportedCertificate => "it was not made for this purpose (its extended key usage says so)",
        AlertDescription::CertificateUnknown => {
            "it or its chain has a flaw, such as CA:TRUE on a certificate that is no authority; the log there names it"
        }
        AlertDescription::BadCertificate | AlertDescription::AccessDenied => "it does not say why",
        other => return format!("the {peer} refuses the connection ({other:?})"),
    };
    format!("the {peer} {NOT_ACCEPTED}: {why}")
}

/// The maximum number of a certificate's host names that an error message lists. A certificate may have thousands.
const MOST_NAMES: usize = 8;

/// Joins names as in "a, b and c".
fn list(names: &[String]) -> String {
    match names.split_last() {
        None => "no name".to_owned(),
        Some((only, [])) => only.clone(),
        Some(_) if names.len() > MOST_NAMES => {
            let (shown, others) = names.split_at(MOST_NAMES);
            format!("{} and {} others", shown.join(", "), others.len())
        }
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}
