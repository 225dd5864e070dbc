//! The names and checksums of the store's format, which docs/internals/backup-format.md specifies.

use std::fmt;
use std::time::Duration;

use twox_hash::XxHash3_64;

use crate::clock::Time;

pub const PAGE: usize = 4096;
/// File systems limit a name to 255 bytes, so a longer one continues in a folder whose parent has this ending.
pub const CONTINUED: &str = "~~";
const LONGEST_NAME: usize = 200;

/// An empty file with this name marks a history that retention has begun to delete.
pub const EXPIRED: &str = "expired";

/// A version of the format. Both are read, and version 2 is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    V1,
    V2,
}

impl Format {
    pub const ALL: [Self; 2] = [Self::V1, Self::V2];

    /// The store's top folder for this version.
    pub fn folder(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V2 => "v2",
        }
    }
}

/// The random id that `dqlitepy status` shows for a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Stands for the cluster of a history of version 1, and for a cluster whose leader reports no id.
    pub const UNKNOWN: Self = Self(0);

    pub fn parse(text: &str) -> Result<Self, String> {
        let id = u128::from_str_radix(text, 16).ok().map(Self);
        id.filter(|id| id.to_string() == text.to_ascii_lowercase())
            .ok_or_else(|| "a cluster's id has 32 hexadecimal digits".to_owned())
    }

    /// Returns None for `UNKNOWN`.
    pub fn known(self) -> Option<Self> {
        (self != Self::UNKNOWN).then_some(self)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The folder of a database. Capital letters are escaped too, because some file systems ignore case.
pub fn database_folder(format: Format, database: &str) -> String {
    let mut folder = format!("{}/", format.folder());
    let mut length = 0;
    for byte in database.bytes() {
        if length >= LONGEST_NAME {
            folder.push_str(CONTINUED);
            folder.push('/');
            length = 0;
        }
        if matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-') || (byte == b'.' && length > 0) {
            folder.push(char::from(byte));
            length += 1;
        } else {
            folder.push_str(&format!("~{byte:02x}"));
            length += 3;
        }
    }
    folder
}

/// The reverse of `database_folder`; None for a folder that it does not produce.
pub fn database_name(format: Format, folder: &str) -> Option<String> {
    let escaped = folder.split_once('/')?.1.replace(&format!("{CONTINUED}/"), "");
    let mut parts = escaped.split('~');
    let mut name = parts.next()?.as_bytes().to_vec();
    for part in parts {
        name.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        name.extend(part.get(2..)?.bytes());
    }
    String::from_utf8(name)
        .ok()
        .filter(|name| database_folder(format, name) == folder)
}

/// Names a history: one full copy and the changes after it, written by one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryId {
    /// Counts the database's histories from 1, in the order in which they began. 0 in version 1.
    pub sequence: u32,
    /// Histories with the same epoch were read from the same raft log, so their log indexes can be compared. Otherwise
    /// the higher epoch is newer. 0 in version 1.
    pub epoch: u32,
    pub cluster: ClusterId,
    pub began: Time,
    pub random: u64,
}

impl HistoryId {
    pub fn format(self) -> Format {
        if self.sequence == 0 { Format::V1 } else { Format::V2 }
    }

    pub fn name(self) -> String {
        let end = format!("{}-{:016x}", self.began.compact(), self.random);
        match self.format() {
            Format::V1 => end,
            Format::V2 => format!("{:010}-{}-{}-{end}", self.sequence, self.epoch, self.cluster),
        }
    }

    pub fn parse(format: Format, name: &str) -> Option<Self> {
        let fields: Vec<&str> = name.split('-').collect();
        let (start, [began, random]) = fields.split_last_chunk()?;
        let mut id = Self {
            began: Time::from_compact(began)?,
            random: u64::from_str_radix(random, 16).ok()?,
            ..Self::default()
        };
        if let [sequence, epoch, cluster] = start {
            (id.sequence, id.epoch) = (sequence.parse().ok()?, epoch.parse().ok()?);
            id.cluster = ClusterId::parse(cluster).ok()?;
        }
        (id.name() == name && id.format() == format).then_some(id)
    }

    pub fn folder(self, database: &str) -> String {
        format!("{}/{}", database_folder(self.format(), database), self.name())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Full,
    Changes,
    /// The database was deleted. The file holds no pages.
    Deleted,
}

impl Kind {
    fn ending(self, is_encrypted: bool) -> String {
        let kind = match self {
            Self::Full => "db",
            Self::Changes => "pages",
            Self::Deleted => "deleted",
        };
        format!("{kind}.lz4{}", if is_encrypted { ".age" } else { "" })
    }
}

/// One stored state of a database. The file's name holds all of this, so a listing suffices to plan a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub format: Format,
    /// Counts the steps of a history from 0.
    pub number: u64,
    /// How many uploads of a step with this number were reported as failed before. 0 in version 1.
    pub attempt: u32,
    /// The last entry of the raft log that the state includes; 0 if it is not known.
    pub index: u64,
    pub kind: Kind,
    /// The state has no write that began after this time.
    pub time: Time,
    /// The state has every write that was acknowledged before this time.
    pub confirmed: Time,
    /// The last time at which the backup saw that the database still had the previous state.
    pub previous_confirmed: Time,
    pub pages: u32,
    /// The checksum of the whole database after this step.
    pub checksum: u64,
    pub is_encrypted: bool,
    pub file_bytes: u64,
    pub file_hash: u64,
}

impl Step {
    /// The part of the name that the file's hash covers.
    pub fn label(&self) -> String {
        let (number, time, pages, checksum) = (self.number, self.time.compact(), self.pages, self.checksum);
        let read_ms = self.time.since(self.confirmed).as_millis();
        match self.format {
            Format::V1 => {
                let previous_ms = self.time.since(self.previous_confirmed).as_millis();
                format!("{number:010}-{time}-{read_ms}-{previous_ms}-{pages}-{checksum:016x}")
            }
            Format::V2 => {
                let (previous, index, attempt) = (self.previous_confirmed.compact(), self.index, self.attempt);
                format!("{number:010}-{time}-{read_ms}-{previous}-{pages}-{checksum:016x}-{index}-{attempt}")
            }
        }
    }

    pub fn name(&self) -> String {
        let ending = self.kind.ending(self.is_encrypted);
        format!("{}-{}-{:016x}.{ending}", self.label(), self.file_bytes, self.file_hash)
    }

    pub fn parse(format: Format, name: &str) -> Option<Self> {
        let fields: Vec<&str> = name.split('-').collect();
        let [
            number,
            time,
            confirmed,
            previous,
            pages,
            checksum,
            ref added @ ..,
            bytes,
            rest,
        ] = fields[..]
        else {
            return None;
        };
        let (hash, ending) = rest.split_once('.')?;
        let is_encrypted = ending.ends_with(".age");
        let kinds = [Kind::Full, Kind::Changes, Kind::Deleted];
        let time = Time::from_compact(time)?;
        let before = |milliseconds: &str| Some(time.minus(Duration::from_millis(milliseconds.parse().ok()?)));
        let (previous_confirmed, index, attempt) = match added {
            [index, attempt] => (
                Time::from_compact(previous)?,
                index.parse().ok()?,
                attempt.parse().ok()?,
            ),
            _ => (before(previous)?, 0, 0),
        };
        let step = Self {
            format,
            number: number.parse::<u32>().ok()?.into(),
            attempt,
            index,
            kind: kinds.into_iter().find(|kind| kind.ending(is_encrypted) == ending)?,
            time,
            confirmed: before(confirmed)?,
            previous_confirmed,
            pages: pages.parse().ok()?,
            checksum: u64::from_str_radix(checksum, 16).ok()?,
            is_encrypted,
            file_bytes: bytes.parse().ok()?,
            file_hash: u64::from_str_radix(hash, 16).ok()?,
        };
        let fits_number = match step.kind {
            Kind::Full => step.number == 0,
            Kind::Changes => step.number > 0,
            Kind::Deleted => step.number > 0 || format == Format::V2,
        };
        (step.name() == name && fits_number).then_some(step)
    }

    pub fn database_bytes(&self) -> u64 {
        u64::from(self.pages) * PAGE as u64
    }
}

/// An empty file whose name states that a step exists, and when the database was last seen in that step's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    pub number: u64,
    /// The last entry of the raft log at that time; 0 if it is not known.
    pub index: u64,
    pub confirmed: Time,
}

impl Mark {
    /// The name in version 2.
    pub fn name(self) -> String {
        format!("{:010}-{}-{}.mark", self.number, self.confirmed.compact(), self.index)
    }

    /// Reads a name of either version.
    pub fn parse(name: &str) -> Option<Self> {
        let (number, rest) = name.strip_suffix(".mark")?.split_once('-')?;
        let (time, index) = rest.split_once('-').unwrap_or((rest, "0"));
        Some(Self {
            number: number.parse::<u32>().ok()?.into(),
            index: index.parse().ok()?,
            confirmed: Time::from_compact(time)?,
        })
    }
}

/// A hash of each page of a database. Their sum is the database's checksum, so a change costs only its own pages.
pub struct PageHashes {
    seed: u64,
    hashes: Vec<u64>,
    sum: u64,
}

impl PageHashes {
    pub fn new(history: HistoryId) -> Self {
        Self {
            seed: history.random,
            hashes: Vec::new(),
            sum: 0,
        }
    }

    /// Pages are numbered from 1.
    pub fn hash(&self, number: u32, page: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.seed.wrapping_add(number.into()), page)
    }

    pub fn get(&self, number: u32) -> Option<u64> {
        self.hashes.get((number as usize).checked_sub(1)?).copied()
    }

    /// Sets a page's hash. The database grows if the page is behind its end.
    pub fn set(&mut self, number: u32, hash: u64) {
        if number > self.pages() {
            self.resize(number - 1);
            self.hashes.push(0);
        }
        if let Some(old) = self.hashes.get_mut((number as usize).wrapping_sub(1)) {
            self.sum = self.sum.wrapping_sub(*old).wrapping_add(hash);
            *old = hash;
        }
    }

    /// New pages hold zeros, as in a file that grows.
    pub fn resize(&mut self, pages: u32) {
        for removed in self.hashes.drain(self.hashes.len().min(pages as usize)..) {
            self.sum = self.sum.wrapping_sub(removed);
        }
        for before in self.pages()..pages {
            let hash = self.hash(before + 1, &[0; PAGE]);
            self.sum = self.sum.wrapping_add(hash);
            self.hashes.push(hash);
        }
    }

    pub fn pages(&self) -> u32 {
        self.hashes.len() as u32
    }

    pub fn checksum(&self) -> u64 {
        self.sum
    }

    /// The checksum that `resize` and `set` would lead to. Each page appears at most once, and none is behind the end.
    pub fn checksum_after(&self, pages: u32, changes: &[(u32, u64)]) -> u64 {
        let old = |number: u32| self.get(number).unwrap_or_else(|| self.hash(number, &[0; PAGE]));
        let sum = (pages..self.pages()).fold(self.sum, |sum, before| sum.wrapping_sub(old(before + 1)));
        let sum = (self.pages()..pages).fold(sum, |sum, before| sum.wrapping_add(old(before + 1)));
        changes.iter().fold(sum, |sum, (number, hash)| {
            sum.wrapping_sub(old(*number)).wrapping_add(*hash)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_database_name_stays_inside_its_folder() {
        for name in [
            "app.db",
            "..",
            "../../x",
            "/etc",
            "A b",
            "~7e",
            "~~/",
            &"ü.".repeat(150),
        ] {
            let folder = database_folder(Format::V2, name);
            assert!(
                folder
                    .split('/')
                    .all(|part| !part.starts_with('.') && (1..=255).contains(&part.len()))
            );
            assert_eq!(database_name(Format::V2, &folder).as_deref(), Some(name));
        }
        assert_eq!(database_folder(Format::V1, "My app.db"), "v1/~4dy~20app.db");
        assert_eq!(database_name(Format::V1, "v1/App"), None);
    }

    #[test]
    fn names_keep_their_form() {
        let name = "0000000012-20260131T120000.250Z-3-1004-25-00000000000000ab-310-00000000000000cd.pages.lz4.age";
        let step = Step::parse(Format::V1, name).map(|step| (step.number, step.confirmed, step.pages, step.file_bytes));
        assert_eq!(step, Some((12, Time(1_769_860_800_247), 25, 310)));
        assert_eq!(Step::parse(Format::V1, &name.replace("pages", "db")), None);
        assert_eq!(Step::parse(Format::V2, name), None);
        let name = "0000000012-20260131T120000.250Z-3-20260131T115959.246Z-25-00000000000000ab-907-1-310-00000000000000cd.pages.lz4";
        let step = Step::parse(Format::V2, name).map(|step| (step.previous_confirmed, step.index, step.attempt));
        assert_eq!(step, Some((Time(1_769_860_799_246), 907, 1)));
        let name = format!("0000000007-3-{:032x}-20260131T120000.250Z-00000000000000ab", 9);
        let id = HistoryId::parse(Format::V2, &name).map(|id| (id.sequence, id.epoch, id.cluster));
        assert_eq!(id, Some((7, 3, ClusterId(9))));
        assert_eq!(HistoryId::parse(Format::V1, &name), None);
    }

    #[test]
    fn the_predicted_checksum_is_the_one_after_the_change() {
        let mut hashes = PageHashes::new(HistoryId {
            random: u64::MAX,
            ..HistoryId::default()
        });
        for (pages, changes) in [
            (3, &[(1, 7), (3, 8)][..]),
            (9, &[(2, 1), (8, 2)]),
            (2, &[(2, 5)]),
            (4, &[]),
        ] {
            let predicted = hashes.checksum_after(pages, changes);
            changes.iter().for_each(|(number, hash)| hashes.set(*number, *hash));
            hashes.resize(pages);
            assert_eq!(hashes.checksum(), predicted);
            assert_eq!(
                hashes.hashes.iter().fold(0, |sum: u64, hash| sum.wrapping_add(*hash)),
                predicted
            );
        }
    }
}
