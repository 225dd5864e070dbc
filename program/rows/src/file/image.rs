//! Reads the header of a database, and its pages by number.

use std::io;

use crate::error::{Error, Result};
use crate::value::Encoding;

pub(super) const HEADER_BYTES: usize = 100;

/// The bytes of one state of a database. They must not change while they are in use.
pub trait Source {
    /// Returns the size in bytes; 0 for a database that was never written.
    fn size(&self) -> u64;

    /// Fills `buffer`. In a database, `offset` is the beginning of a page, and the buffer is no longer than that page.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl Source for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        io::Read::read_exact(&mut rest.unwrap_or_default(), buffer)
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn is_page_size(bytes: usize) -> bool {
    bytes.is_power_of_two() && (512..=65536).contains(&bytes)
}

/// A source whose header has been checked.
pub(crate) struct Image<'a> {
    source: &'a dyn Source,
    pub(crate) page_size: usize,
    /// The bytes of a page without those that are reserved for extensions.
    pub(crate) usable: usize,
    pub(crate) pages: u32,
    pub(crate) encoding: Encoding,
    header: [u8; HEADER_BYTES],
}

impl<'a> Image<'a> {
    pub(crate) fn open(source: &'a dyn Source) -> Result<Self> {
        let (mut header, size) = ([0; HEADER_BYTES], source.size());
        if size >= HEADER_BYTES as u64 {
            source.read(0, &mut header)?;
        }
        let page_size = match u16::from_be_bytes([header[16], header[17]]) {
            _ if size == 0 => 4096,
            1 => 65536,
            bytes => usize::from(bytes),
        };
        let usable = page_size.saturating_sub(header[20].into());
        let is_valid = header.starts_with(b"SQLite format 3\0") && is_page_size(page_size) && usable >= 480;
        if size > 0 && (!is_valid || size < page_size as u64) {
            return Err(Error::page(1, "has no header of SQLite"));
        }
        let encoding = match u32_at(&header, 56) {
            Some(0 | 1) => Encoding::Utf8,
            Some(2) => Encoding::Utf16Le,
            Some(3) => Encoding::Utf16Be,
            _ => return Err(Error::page(1, "names an unknown text encoding")),
        };
        Ok(Self {
            source,
            page_size,
            usable,
            pages: u32::try_from(size / page_size as u64).unwrap_or(u32::MAX),
            encoding,
            header,
        })
    }

    /// Returns the number at this offset of the header.
    pub(crate) fn field(&self, at: usize) -> i32 {
        u32_at(&self.header, at).unwrap_or(0).cast_signed()
    }

    /// Returns the usable bytes of a page. Numbers begin at 1.
    pub(super) fn read(&self, number: u32) -> Result<Vec<u8>> {
        if !(1..=self.pages).contains(&number) {
            return Err(Error::page(number, "is outside the file"));
        }
        let mut bytes = vec![0; self.usable];
        self.source
            .read(u64::from(number - 1) * self.page_size as u64, &mut bytes)?;
        Ok(bytes)
    }
}
