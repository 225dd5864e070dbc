//! Simulates a directory that keeps only what `Disk` and `File` promise.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;

use parking_lot::Mutex;

use super::Random;
use crate::raft_log::disk::{Access, Disk, File, Files, if_found};

const SECTOR: usize = 512;

#[derive(Clone, Default)]
struct Inode {
    cached: Arc<Vec<u8>>,
    durable: Arc<Vec<u8>>,
    /// The sectors of failed writes to a segment. The kernel takes them for stored, until they are written again.
    forgotten: BTreeSet<usize>,
}

/// A creation, renaming or removal.
#[derive(Clone)]
struct Naming {
    inode: usize,
    from: Option<String>,
    to: Option<String>,
}

impl Naming {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        if let Some(from) = self.from.as_ref().filter(|from| names.get(*from) == Some(&self.inode)) {
            names.remove(from);
        }
        names.extend(self.to.clone().map(|to| (to, self.inode)));
    }
}

/// The device and the kernel's cache at one moment. This is what a killed process leaves.
#[derive(Clone, Default)]
pub struct Image {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    unsynced: Vec<Naming>,
}

impl Image {
    /// Keeps any of the unsynced names, sectors and sizes.
    pub fn after_power_loss(&self, random: &mut Random) -> Self {
        let (mut names, mut inodes) = (self.durable_names.clone(), Vec::new());
        let share = [0, 500, 500, 900][random.below(4) as usize];
        for naming in self.unsynced.iter().filter(|_| random.chance(500)) {
            naming.apply(&mut names);
        }
        for number in names.values_mut() {
            let Inode {
                cached, mut durable, ..
            } = self.inodes[*number].clone();
            if !Arc::ptr_eq(&cached, &durable) {
                let bytes = Arc::make_mut(&mut durable);
                if random.chance(500) {
                    bytes.resize(cached.len(), 0);
                } else if cached.len() > bytes.len() + SECTOR && random.chance(500) {
                    bytes.resize(bytes.len() + SECTOR, 0);
                }
                copy_some_sectors(&cached, bytes, share, random);
            }
            *number = inodes.len();
            inodes.push(Inode {
                cached: Arc::clone(&durable),
                durable,
                forgotten: BTreeSet::new(),
            });
        }
        Self {
            inodes,
            durable_names: names.clone(),
            names,
            unsynced: Vec::new(),
        }
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        self.names
            .get(name)
            .copied()
            .ok_or_else(|| io::Error::new(ErrorKind::NotFound, name))
    }

    fn name(&mut self, inode: usize, from: Option<&str>, to: Option<&str>) {
        let naming = Naming {
            inode,
            from: from.map(str::to_owned),
            to: to.map(str::to_owned),
        };
        naming.apply(&mut self.names);
        self.unsynced.push(naming);
    }
}

fn copy_some_sectors(from: &[u8], to: &mut [u8], per_mille: u64, random: &mut Random) {
    for (from, to) in from
        .chunks(SECTOR)
        .zip(to.chunks_mut(SECTOR))
        .filter(|_| random.chance(per_mille))
    {
        let size = from.len().min(to.len());
        to[..size].copy_from_slice(&from[..size]);
    }
}

pub struct State {
    pub image: Image,
    pub random: Random,
    /// So many of a thousand changes fail, with or without an effect.
    pub refusals: u64,
    /// Whether only the allocation of segments and the writes to them fail, which a node survives.
    pub refuses_only_appends: bool,
    /// The process ends after so many changes.
    pub changes_left: u64,
    /// If it is not None, it gets the image after each change.
    pub history: Option<Vec<Image>>,
    /// The files with a bad block.
    pub unreadable: Vec<String>,
}

#[derive(Clone)]
pub struct SimulatedDisk {
    pub state: Arc<Mutex<State>>,
    segment_size: usize,
}

impl SimulatedDisk {
    pub fn new(image: Image, segment_size: usize, random: Random) -> Self {
        let state = State {
            image,
            random,
            refusals: 0,
            refuses_only_appends: false,
            changes_left: u64::MAX,
            history: None,
            unreadable: Vec::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            segment_size,
        }
    }

    /// `make` gets true if the change is going to fail.
    fn change<T>(&self, is_for_append: bool, make: impl FnOnce(&mut State, bool) -> io::Result<T>) -> io::Result<T> {
        let state = &mut *self.state.lock();
        state.changes_left = state.changes_left.checked_sub(1).ok_or(ErrorKind::NotConnected)?;
        let fails = (is_for_append || !state.refuses_only_appends) && state.random.chance(state.refusals);
        if fails && state.random.chance(500) {
            return Err(ErrorKind::StorageFull.into());
        }
        let made = make(state, fails)?;
        if let Some(history) = &mut state.history {
            history.push(state.image.clone());
        }
        if fails {
            Err(ErrorKind::StorageFull.into())
        } else {
            Ok(made)
        }
    }

    fn create(&self, name: &str, is_segment: bool) -> io::Result<Box<dyn File>> {
        let inode = self.change(is_segment, |State { image, .. }, _| {
            if image.find(name).is_ok() {
                return Err(ErrorKind::AlreadyExists.into());
            }
            let cached = Arc::new(vec![0; if is_segment { self.segment_size } else { 0 }]);
            image.name(image.inodes.len(), None, Some(name));
            image.inodes.push(Inode {
                cached,
                ..Inode::default()
            });
            Ok(image.inodes.len() - 1)
        })?;
        Ok(Box::new(SimulatedFile {
            disk: self.clone(),
            inode,
            is_segment,
        }))
    }

    fn content(&self, name: &str) -> io::Result<Arc<Vec<u8>>> {
        let image = &self.state.lock().image;
        Ok(Arc::clone(&image.inodes[image.find(name)?].cached))
    }
}

impl Files for SimulatedDisk {
    fn size(&self, name: &str) -> io::Result<u64> {
        Ok(self.content(name)?.len() as u64)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        if self.state.lock().unreadable.iter().any(|it| it == name) {
            return Err(ErrorKind::Other.into());
        }
        Ok(self.content(name)?.to_vec())
    }

    /// A folder is an empty file here, and its files have their paths as names.
    fn list_folder(&self, folder: &str) -> io::Result<Vec<String>> {
        self.content(folder)?;
        let within = |name: &String| Some(name.strip_prefix(folder)?.strip_prefix('/')?.to_owned());
        Ok(self.list()?.iter().filter_map(within).collect())
    }

    fn segment_size(&self) -> usize {
        self.segment_size
    }
}

impl Disk for SimulatedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state.lock().image.names.keys().rev().cloned().collect())
    }

    fn open(&self, name: &str, access: Access) -> io::Result<Box<dyn File>> {
        if access == Access::Create {
            return self.create(name, false);
        }
        let inode = self.state.lock().image.find(name)?;
        Ok(Box::new(SimulatedFile {
            disk: self.clone(),
            inode,
            is_segment: false,
        }))
    }

    fn allocate(&self, name: &str, _expected: usize) -> io::Result<Box<dyn File>> {
        self.create(name, true)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(false, |State { image, .. }, _| {
            image.find(from).map(|inode| image.name(inode, Some(from), Some(to)))
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.change(false, |State { image, .. }, _| {
            image.find(name).map(|inode| image.name(inode, Some(name), None))
        })
    }

    fn create_folder(&self, folder: &str, file: &str, content: &[u8]) -> io::Result<()> {
        for (name, content) in [(folder, &[][..]), (&format!("{folder}/{file}"), content)] {
            if self.content(name).is_err() {
                self.create(name, false)?.write_at(&[content], 0)?;
            }
        }
        Ok(())
    }

    fn remove_folder(&self, folder: &str, file: &str) -> io::Result<()> {
        if_found(self.remove(&format!("{folder}/{file}")))?;
        self.remove(folder)
    }

    fn sync(&self) -> io::Result<()> {
        self.change(false, |State { image, .. }, _| {
            image
                .unsynced
                .drain(..)
                .for_each(|naming| naming.apply(&mut image.durable_names));
            Ok(())
        })
    }
}

struct SimulatedFile {
    disk: SimulatedDisk,
    inode: usize,
    is_segment: bool,
}

impl File for SimulatedFile {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        let bytes = &self.disk.state.lock().image.inodes[self.inode].cached;
        io::Read::read_exact(&mut bytes.get(offset as usize..).unwrap_or_default(), into)
    }

    fn write_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let (written, offset) = (parts.concat(), offset as usize);
        self.disk.change(self.is_segment, |state, fails| {
            let inode = &mut state.image.inodes[self.inode];
            let sectors = offset / SECTOR..(offset + written.len()).div_ceil(SECTOR);
            match fails && self.is_segment {
                true => inode.forgotten.extend(sectors),
                false => inode.forgotten.retain(|sector| !sectors.contains(sector)),
            }
            let bytes = Arc::make_mut(&mut inode.cached);
            bytes.resize(bytes.len().max(offset + written.len()), 0);
            copy_some_sectors(
                &written,
                &mut bytes[offset..],
                if fails { 700 } else { 1000 },
                &mut state.random,
            );
            Ok(())
        })?;
        if self.is_segment { self.sync() } else { Ok(()) }
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.disk.change(false, |state, _| {
            Arc::make_mut(&mut state.image.inodes[self.inode].cached).resize(size as usize, 0);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.change(false, |state, _| {
            let inode = &mut state.image.inodes[self.inode];
            let old = std::mem::replace(&mut inode.durable, Arc::clone(&inode.cached));
            for sector in &inode.forgotten {
                let bytes = Arc::make_mut(&mut inode.durable).iter_mut().enumerate();
                for (at, byte) in bytes.skip(sector * SECTOR).take(SECTOR) {
                    *byte = old.get(at).copied().unwrap_or(0);
                }
            }
            Ok(())
        })
    }
}
