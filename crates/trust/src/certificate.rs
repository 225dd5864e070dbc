//! Reads the fields of an X.509 certificate that rustls does not expose: validity, names and algorithms.
//!
//! The `der` crate decodes the fields. Times are parsed here, because `der` and `x509-cert` refuse years before 1970, which a
//! trusted certificate may have.

use std::fmt;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use der::asn1::{AnyRef, ObjectIdentifier};
use der::{Reader, SliceReader, Tag, TagNumber, Tagged};
use time::{Date, Month, UtcDateTime};

// Fields of a certificate and of its alternative names. [RFC 5280, 4.1 and 4.2.1.6]
const VERSION: Tag = context_tag(0, true);
const EXTENSIONS: Tag = context_tag(3, true);
const DNS_NAME: Tag = context_tag(2, false);
const IP_ADDRESS: Tag = context_tag(7, false);
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const SUBJECT_ALT_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.17");

const fn context_tag(number: u32, constructed: bool) -> Tag {
    let number = TagNumber(number);
    Tag::ContextSpecific { constructed, number }
}

/// A Unix timestamp in seconds, which is displayed as a date in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub i64);

pub fn now() -> Moment {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Moment(i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// True for X.509 version 1, which has no extensions.
    pub is_version_1: bool,
    pub not_before: Moment,
    pub not_after: Moment,
    /// The subject alternative names: first the DNS names, then the IP addresses.
    pub names: Vec<String>,
    /// The number of DNS names at the start of `names`. The remaining entries are IP addresses.
    pub dns_names: usize,
    /// The DER content of the issuer's name. The next three fields likewise hold the DER content of the subject's name, the
    /// signature algorithm and the SubjectPublicKeyInfo.
    pub issuer: Vec<u8>,
    pub subject: Vec<u8>,
    pub signature: Vec<u8>,
    pub key: Vec<u8>,
}

impl Facts {
    /// Parses a certificate. Returns None if `der` is not a valid one.
    pub fn read(der: &[u8]) -> Option<Self> {
        let body = first_sequence(first_sequence(der)?)?;
        // The serial number follows the version.
        let mut fields = elements(body).skip_while(|it| it.tag() == VERSION).skip(1);
        let mut sequence = || content(fields.next()?, Tag::Sequence);
        let (signature, issuer, mut validity) = (sequence()?, sequence()?, elements(sequence()?));
        let mut found = Self {
            is_version_1: elements(body).next()?.tag() != VERSION,
            not_before: Moment::read(validity.next()?)?,
            not_after: Moment::read(validity.next()?)?,
            names: Vec::new(),
            dns_names: 0,
            issuer: issuer.to_vec(),
            subject: sequence()?.to_vec(),
            signature: signature.to_vec(),
            key: sequence()?.to_vec(),
        };
        for extensions in fields.filter_map(|it| content(it, EXTENSIONS)) {
            for extension in elements(first_sequence(extensions)?) {
                let mut parts = elements(extension.value());
                if parts.next().and_then(|it| it.decode_as().ok()) == Some(SUBJECT_ALT_NAME) {
                    // A flag that says whether the extension is critical may come first.
                    found.read_names(first_sequence(parts.find_map(|it| content(it, Tag::OctetString))?)?);
                }
            }
        }
        Some(found)
    }

    fn read_names(&mut self, names: &[u8]) {
        let with = |tag| elements(names).filter_map(move |it| content(it, tag));
        // Names come from strangers, and go into logs and onto terminals.
        let printable = with(DNS_NAME).filter(|name| name.iter().all(u8::is_ascii_graphic));
        self.names
            .extend(printable.map(|name| String::from_utf8_lossy(name).into_owned()));
        self.dns_names = self.names.len();
        self.names.extend(with(IP_ADDRESS).filter_map(ip_address));
    }

    pub fn first_dns_name(&self) -> Option<&str> {
        self.names[..self.dns_names].first().map(String::as_str)
    }
}

/// Returns the common name in a subject or an issuer, with `?` for every byte that is not printable ASCII.
pub fn common_name(name: &[u8]) -> Option<String> {
    elements(name)
        .flat_map(|set| elements(set.value()))
        .find_map(|attribute| {
            let mut parts = elements(attribute.value());
            let (kind, text) = (parts.next()?.decode_as().ok(), parts.next()?.value());
            let shown = |byte: &u8| {
                if (b' '..=b'~').contains(byte) {
                    char::from(*byte)
                } else {
                    '?'
                }
            };
            (kind == Some(COMMON_NAME)).then(|| text.iter().take(64).map(shown).collect())
        })
}

/// Returns the id of the secret from which the program dqlitepy has derived the authority with this name.
pub fn secret_id(authority: &[u8]) -> Option<String> {
    let name = common_name(authority)?;
    name.strip_prefix("dqlitepy ca of the secret ")
        .filter(|id| id.len() == 8)
        .map(str::to_owned)
}

fn ip_address(bytes: &[u8]) -> Option<String> {
    let address = match bytes.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        16 => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
        _ => return None,
    };
    Some(address.to_string())
}

/// Iterates over the DER elements, stopping at the first malformed one.
pub fn elements(der: &[u8]) -> impl Iterator<Item = AnyRef<'_>> {
    let mut reader = SliceReader::new(der).ok();
    std::iter::from_fn(move || reader.as_mut()?.decode().ok()).fuse()
}

/// Returns the content bytes of the DER element if its tag is `tag`.
fn content(element: AnyRef<'_>, tag: Tag) -> Option<&[u8]> {
    (element.tag() == tag).then(|| element.value())
}

/// Returns the content bytes of the first DER element in `der` if that element is a SEQUENCE.
pub fn first_sequence(der: &[u8]) -> Option<&[u8]> {
    content(elements(der).next()?, Tag::Sequence)
}

impl Moment {
    /// Parses a time in the format YYMMDDHHMMSSZ (years 1950 to 2049) or YYYYMMDDHHMMSSZ.
    fn read(time: AnyRef<'_>) -> Option<Self> {
        let digits = time.value().strip_suffix(b"Z")?;
        let (year, rest) = digits
            .split_last_chunk::<10>()
            .filter(|_| digits.iter().all(u8::is_ascii_digit))?;
        let pair = |tens: u8, ones: u8| (tens - b'0') * 10 + (ones - b'0');
        let (century, year) = match (time.tag(), year) {
            (Tag::UtcTime, &[c, d]) => (if c < b'5' { 20 } else { 19 }, pair(c, d)),
            (Tag::GeneralizedTime, &[a, b, c, d]) => (pair(a, b), pair(c, d)),
            _ => return None,
        };
        let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|at| pair(rest[at], rest[at + 1]));
        let year = i32::from(century) * 100 + i32::from(year);
        let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
        Some(Self(
            date.with_hms(hour, minute, second).ok()?.as_utc().unix_timestamp(),
        ))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UtcDateTime::from_unix_timestamp(self.0) {
            Ok(time) => write!(f, "{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute()),
            Err(_) => write!(f, "{} seconds after 1970", self.0),
        }
    }
}

#[cfg(test)]
mod tests;
