//! Reads the children and cells of a b-tree page, and a cell's overflow pages.

use std::borrow::Cow;
use std::ops::Range;
use std::rc::Rc;

use super::image::{HEADER_BYTES, Image, u32_at};
use super::record::varint;
use crate::error::{Error, Result};

pub(crate) struct Page {
    pub(crate) number: u32,
    pub(crate) is_leaf: bool,
    /// The page belongs to a tree whose keys are rowids.
    pub(crate) has_rowids: bool,
    pub(crate) cells: usize,
    /// Where the array of the cells' offsets begins.
    pointers: usize,
    bytes: Vec<u8>,
}

/// A row as it is stored.
pub(crate) struct Cell {
    pub(crate) page: Rc<Page>,
    index: usize,
    pub(crate) rowid: Option<i64>,
    /// The bytes of the whole record.
    pub(crate) size: usize,
    local: Range<usize>,
    /// The first overflow page.
    pub(crate) overflow: Option<u32>,
}

impl Page {
    pub(crate) fn read(image: &Image<'_>, number: u32) -> Result<Rc<Self>> {
        let bytes = image.read(number)?;
        let top = if number == 1 { HEADER_BYTES } else { 0 };
        let (is_leaf, has_rowids) = match bytes[top] {
            2 => (false, false),
            5 => (false, true),
            10 => (true, false),
            13 => (true, true),
            _ => return Err(Error::page(number, "is no b-tree page")),
        };
        let cells = usize::from(u16::from_be_bytes([bytes[top + 3], bytes[top + 4]]));
        let pointers = top + if is_leaf { 8 } else { 12 };
        // A cell takes at least four bytes, and its offset two.
        if pointers + 6 * cells > bytes.len() {
            return Err(Error::page(number, "has too many cells"));
        }
        Ok(Rc::new(Self {
            number,
            is_leaf,
            has_rowids,
            cells,
            pointers,
            bytes,
        }))
    }

    /// Whether the cells are rows. In a table WITHOUT ROWID, those of interior pages are rows too.
    pub(crate) fn has_rows(&self) -> bool {
        self.is_leaf || !self.has_rowids
    }

    fn offset(&self, index: usize) -> Option<usize> {
        let offset = u16::from_be_bytes(*self.bytes.get(self.pointers + 2 * index..)?.first_chunk()?);
        Some(usize::from(offset)).filter(|offset| *offset >= self.pointers + 2 * self.cells)
    }

    /// Returns a child of an interior page, which has `cells + 1` of them.
    pub(crate) fn child(&self, index: usize) -> Result<u32> {
        let at = if index == self.cells {
            Some(self.pointers - 4)
        } else {
            self.offset(index)
        };
        at.and_then(|at| u32_at(&self.bytes, at))
            .ok_or_else(|| self.misplaced_cell())
    }

    pub(crate) fn cell(self: &Rc<Self>, index: usize) -> Result<Cell> {
        self.parse_cell(index).ok_or_else(|| self.misplaced_cell())
    }

    fn misplaced_cell(&self) -> Error {
        Error::page(self.number, "has a cell that does not fit into it")
    }

    fn parse_cell(self: &Rc<Self>, index: usize) -> Option<Cell> {
        let mut rest = self
            .bytes
            .get(self.offset(index)? + if self.is_leaf { 0 } else { 4 }..)?;
        let size = i32::try_from(varint(&mut rest)?).ok()? as usize;
        let rowid = if self.has_rowids {
            Some(varint(&mut rest)?.cast_signed())
        } else {
            None
        };
        let (start, length) = (self.bytes.len() - rest.len(), self.local_bytes(size));
        let overflow = if length < size {
            Some(u32_at(rest, length)?)
        } else {
            None
        };
        (length <= rest.len()).then(|| Cell {
            page: Rc::clone(self),
            index,
            rowid,
            size,
            local: start..start + length,
            overflow,
        })
    }

    /// Returns how many bytes of a record stay on this page.
    fn local_bytes(&self, size: usize) -> usize {
        let usable = self.bytes.len();
        let most = if self.has_rowids {
            usable - 35
        } else {
            (usable - 12) * 64 / 255 - 23
        };
        if size <= most {
            return size;
        }
        let least = (usable - 12) * 32 / 255 - 23;
        let remainder = least + (size - least) % (usable - 4);
        if remainder <= most { remainder } else { least }
    }
}

impl Cell {
    /// Returns a number above 0 with which `at` finds the cell again.
    pub(crate) fn address(&self) -> u64 {
        (u64::from(self.page.number) << 16) | self.index as u64
    }

    /// Reads a cell again. `recent` keeps its page for the next call.
    pub(crate) fn at(image: &Image<'_>, address: u64, recent: &mut Option<Rc<Page>>) -> Result<Self> {
        let number = (address >> 16) as u32;
        let page = recent.take().filter(|page| page.number == number);
        let page = page.map_or_else(|| Page::read(image, number), Ok)?;
        recent.insert(page).cell(usize::from(address as u16))
    }

    /// Returns the part of the record that is on the b-tree page.
    pub(crate) fn local(&self) -> &[u8] {
        &self.page.bytes[self.local.clone()]
    }

    pub(crate) fn overflow_pages(&self) -> usize {
        self.overflow.map_or(0, |_| {
            (self.size - self.local.len()).div_ceil(self.page.bytes.len() - 4)
        })
    }

    /// Passes the number and the content of each overflow page.
    pub(crate) fn read_overflow(&self, image: &Image<'_>, mut take: impl FnMut(u32, &[u8])) -> Result<()> {
        let mut number = self.overflow.unwrap_or(0);
        for _ in 0..self.overflow_pages() {
            let bytes = image.read(number)?;
            take(number, &bytes[4..]);
            number = u32_at(&bytes, 0).unwrap_or(0);
        }
        match number {
            0 => Ok(()),
            _ => Err(Error::page(self.page.number, "has a cell with too many overflow pages")),
        }
    }

    pub(crate) fn record(&self, image: &Image<'_>) -> Result<Cow<'_, [u8]>> {
        if self.overflow.is_none() {
            return Ok(Cow::Borrowed(self.local()));
        }
        let mut record = self.local().to_vec();
        self.read_overflow(image, |_, bytes| record.extend_from_slice(bytes))?;
        record.truncate(self.size);
        Ok(Cow::Owned(record))
    }
}
