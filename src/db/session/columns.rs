//! Holds the names and descriptions of a result's columns. [protocol 7]

use std::ffi::{CStr, CString};

use crate::error::Result;
use crate::memory;
use crate::wire::Rows;

/// The names of a result's columns. They share one block, because an allocation for each would cost a twentieth of a short query.
#[derive(Default, Hash)]
pub(crate) struct Names {
    /// Each name with a NUL behind it.
    texts: Vec<u8>,
    starts: Vec<usize>,
}

impl Names {
    pub(super) fn of(rows: &Rows<'_>) -> Result<Self> {
        const WHAT: &str = "the names of columns";
        let Self { mut texts, mut starts } = Self::default();
        // A name may be as long as the statement.
        memory::reserve(&mut texts, rows.names().map(|name| name.len() + 1).sum(), WHAT)?;
        memory::reserve(&mut starts, rows.columns(), WHAT)?;
        for name in rows.names() {
            starts.push(texts.len());
            texts.extend_from_slice(name);
            texts.push(0);
        }
        Ok(Self { texts, starts })
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<&CStr> {
        CStr::from_bytes_until_nul(self.texts.get(*self.starts.get(at)?..)?).ok()
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &CStr> {
        (0..self.len()).map(|at| self.get(at).unwrap_or_default())
    }
}

pub(crate) struct Column {
    pub(crate) name: CString,
    pub(crate) declared_type: Option<CString>,
    pub(crate) table: Option<CString>,
    pub(crate) origin: Option<CString>,
}

impl Column {
    /// Copies the descriptions in a message. Returns an empty list if it has none.
    #[cold]
    pub(super) fn all_of(rows: &Rows<'_>) -> Result<Vec<Self>> {
        const WHAT: &str = "the descriptions of columns";
        let copy = |text: Option<&[u8]>| text.map(|text| memory::c_string(text, WHAT)).transpose();
        let columns = rows.names().zip(rows.descriptions().into_iter().flatten());
        let columns = columns.map(|(name, [declared_type, table, origin])| {
            Ok(Self {
                name: memory::c_string(name, WHAT)?,
                declared_type: copy(declared_type)?,
                table: copy(table)?,
                origin: copy(origin)?,
            })
        });
        memory::collect(columns, WHAT)
    }
}
