//! Holds the description of a result's column. [protocol 7]

use std::ffi::CString;

use crate::error::Result;
use crate::memory;
use crate::wire::Rows;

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
