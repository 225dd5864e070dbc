//! Writes a small catalog of `dqlitepy run` as a SQLite file, with one page for each table.

use crate::format::names::PAGE;

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) path: String,
    /// The number of its deletion; None while it is live.
    pub(super) deletion: Option<u32>,
}

/// A serial type of SQLite's record format, and the bytes of the value.
type Field = (u8, Vec<u8>);

fn text(text: &str) -> Field {
    assert!(text.len() <= 57, "the serial type needs two bytes");
    (13 + 2 * text.len() as u8, text.into())
}

fn integer(number: Option<u32>) -> Field {
    number.map_or((0, Vec::new()), |number| (4, number.to_be_bytes().into()))
}

fn leaf(header: usize, rows: &[Vec<Field>]) -> Vec<u8> {
    let (mut page, mut end) = (vec![0; PAGE], PAGE);
    for (index, row) in rows.iter().enumerate() {
        let mut cell = vec![0, index as u8 + 1, row.len() as u8 + 1];
        cell.extend(row.iter().map(|field| field.0));
        cell.extend(row.iter().flat_map(|field| &field.1));
        cell[0] = cell.len() as u8 - 2;
        end -= cell.len();
        page[end..][..cell.len()].copy_from_slice(&cell);
        page[header + 8 + 2 * index..][..2].copy_from_slice(&(end as u16).to_be_bytes());
    }
    (page[header], page[header + 4]) = (13, rows.len() as u8);
    page[header + 5..][..2].copy_from_slice(&(end as u16).to_be_bytes());
    page
}

pub(super) fn write(entries: &[Entry]) -> Vec<u8> {
    let table = |name: &str, root, columns: &str| {
        vec![
            text("table"),
            text(name),
            text(name),
            integer(Some(root)),
            text(&format!("CREATE TABLE {name}({columns})")),
        ]
    };
    let mut file = leaf(
        100,
        &[
            table("folder", 2, "format,id"),
            table("databases", 3, "name,path,state,importer,deletion"),
        ],
    );
    file[..24].copy_from_slice(b"SQLite format 3\0\x10\0\x01\x01\0\x40\x20\x20");
    // The number of pages, the schema's format and the encoding.
    (file[31], file[47], file[59]) = (3, 4, 1);
    file.extend(leaf(0, &[vec![integer(Some(1)), text("id")]]));
    let row = |entry: &Entry| {
        let state = entry.deletion.map_or("live", |_| "deleted");
        vec![
            text(&entry.name),
            text(&entry.path),
            text(state),
            integer(None),
            integer(entry.deletion),
        ]
    };
    file.extend(leaf(0, &entries.iter().map(row).collect::<Vec<_>>()));
    file
}
