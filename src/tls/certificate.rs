//! Facts of an X.509 certificate that rustls does not tell: when it is valid, for which names, and with which algorithms.

use std::fmt;
use std::net::IpAddr;

/// Object identifier 2.5.29.17, subjectAltName, with its DER header.
const SUBJECT_ALT_NAME: &[u8] = &[0x06, 0x03, 0x55, 0x1d, 0x11];

pub(super) const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

const DAY: i64 = 24 * 3600;

/// A moment in seconds since 1970, as a person reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment(pub(super) i64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Facts {
    pub(super) not_before: Moment,
    pub(super) not_after: Moment,
    /// The DNS names, then the IP addresses.
    pub(super) names: Vec<String>,
    /// How many of the names are DNS names.
    pub(super) dns_names: usize,
    /// The contents of these fields in DER: the distinguished names, the signature's algorithm, and the public key.
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
    pub(super) signature: Vec<u8>,
    pub(super) key: Vec<u8>,
}

impl Facts {
    /// None if `der` is no certificate.
    pub(super) fn read(der: &[u8]) -> Option<Self> {
        let mut certificate = Reader(Reader(der).take(SEQUENCE)?);
        let mut body = Reader(certificate.take(SEQUENCE)?);
        if body.0.first() == Some(&VERSION) {
            body.any()?;
        }
        let _serial_number = body.any()?;
        let (signature, issuer) = (body.take(SEQUENCE)?.to_vec(), body.take(SEQUENCE)?.to_vec());
        let mut validity = Reader(body.take(SEQUENCE)?);
        let (not_before, not_after) = (validity.moment()?, validity.moment()?);
        let mut found = Self {
            not_before,
            not_after,
            names: Vec::new(),
            dns_names: 0,
            issuer,
            subject: body.take(SEQUENCE)?.to_vec(),
            signature,
            key: body.take(SEQUENCE)?.to_vec(),
        };
        while let Some((tag, content)) = body.any() {
            if tag == EXTENSIONS {
                let mut extensions = Reader(Reader(content).take(SEQUENCE)?);
                while let Some((_, extension)) = extensions.any() {
                    if let Some(rest) = extension.strip_prefix(SUBJECT_ALT_NAME) {
                        found.read_names(rest)?;
                    }
                }
            }
        }
        Some(found)
    }

    fn read_names(&mut self, extension: &[u8]) -> Option<()> {
        let mut parts = Reader(extension);
        let value = loop {
            // A flag that says whether the extension is critical may come first.
            match parts.any()? {
                (OCTET_STRING, value) => break value,
                _ => continue,
            }
        };
        let mut names = Reader(Reader(value).take(SEQUENCE)?);
        let mut addresses = Vec::new();
        while let Some((tag, name)) = names.any() {
            match tag {
                // Names come from strangers, and go into logs and onto terminals.
                DNS_NAME if name.iter().all(u8::is_ascii_graphic) => {
                    self.names.extend(str::from_utf8(name).ok().map(str::to_owned));
                }
                IP_ADDRESS => addresses.extend(ip_address(name)),
                _ => {}
            }
        }
        self.dns_names = self.names.len();
        self.names.extend(addresses);
        Some(())
    }

    pub(super) fn first_dns_name(&self) -> Option<&str> {
        self.names[..self.dns_names].first().map(String::as_str)
    }
}

fn ip_address(bytes: &[u8]) -> Option<String> {
    let address = match bytes.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        16 => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
        _ => return None,
    };
    Some(address.to_string())
}

/// Reads DER, one element after the other.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// The next element's tag and content.
    fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&tag, rest) = self.0.split_first()?;
        let (&first, mut rest) = rest.split_first()?;
        let mut length = usize::from(first);
        if first >= 0x80 {
            let (bytes, behind) = rest.split_at_checked(usize::from(first & 0x7f))?;
            if bytes.is_empty() || bytes.len() > 4 {
                return None;
            }
            length = bytes.iter().fold(0, |sum, &byte| sum << 8 | usize::from(byte));
            rest = behind;
        }
        let (content, behind) = rest.split_at_checked(length)?;
        self.0 = behind;
        Some((tag, content))
    }

    pub(super) fn take(&mut self, wanted: u8) -> Option<&'a [u8]> {
        self.any().filter(|(tag, _)| *tag == wanted).map(|(_, content)| content)
    }

    /// YYMMDDHHMMSSZ, of the years 1950 to 2049, or YYYYMMDDHHMMSSZ.
    fn moment(&mut self) -> Option<Moment> {
        let (tag, text) = self.any()?;
        let digits = text.strip_suffix(b"Z")?;
        if !digits.iter().all(u8::is_ascii_digit) {
            return None;
        }
        let number = |digits: &[u8]| digits.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
        let (year, rest) = match (tag, digits.len()) {
            (UTC_TIME, 12) => {
                let short = number(&digits[..2]);
                (short + if short < 50 { 2000 } else { 1900 }, &digits[2..])
            }
            (GENERALIZED_TIME, 14) => (number(&digits[..4]), &digits[4..]),
            _ => return None,
        };
        let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|at| number(&rest[at..at + 2]));
        if !(1..=12).contains(&month) || !(1..=31).contains(&day) {
            return None;
        }
        Some(Moment(
            days_until(year, month, day) * DAY + hour * 3600 + minute * 60 + second,
        ))
    }
}

/// Days from 1970-01-01 to a date. Years are counted from March, so that a leap day is the last of its year.
fn days_until(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    365 * year + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400) + (153 * month + 2) / 5 + day
        - 719_469
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (days, seconds) = (self.0.div_euclid(DAY), self.0.rem_euclid(DAY));
        // Never later than the year itself.
        let estimate = 1969 + days.div_euclid(366);
        let year = (estimate..)
            .find(|year| days_until(year + 1, 1, 1) > days)
            .unwrap_or(estimate);
        let month = (1..12)
            .find(|month| days_until(year, month + 1, 1) > days)
            .unwrap_or(12);
        let day = days - days_until(year, month, 1) + 1;
        let (hour, minute) = (seconds / 3600, seconds / 60 % 60);
        write!(f, "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02} UTC")
    }
}

#[cfg(test)]
#[path = "certificate_tests.rs"]
mod tests;
