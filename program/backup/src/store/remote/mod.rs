//! A store in a bucket. The crate `object_store` builds and signs the requests, and `transport` sends them.
//!
//! | job | modules |
//! | --- | --- |
//! | configure the client of one service | `s3`, `google`, `azure` |
//! | get keys and renew them | `aws_keys`, `aws_profile`, `keys` |
//! | send requests and judge the answers | `transport`, `answer`, `network`, `trust` |
//! | read the environment | `variables` |
//!
//! The crate's functions are asynchronous, but the transport blocks. So every request runs on its caller's thread, without
//! a runtime.

mod answer;
mod aws_keys;
mod aws_profile;
mod azure;
mod google;
pub(super) mod key_files;
mod keys;
pub(super) mod network;
mod s3;
mod transport;
mod trust;
mod variables;

use std::io::{self, Read, Seek, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dqlitepy_base::failure::{Cause, Failure, Result};
use futures_executor::{block_on, block_on_stream};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt};
use tempfile::SpooledTempFile;

use super::interface::{Listing, Store, Upload};
use super::name::{BucketLocation, Service, mistaken_prefix};
use crate::temporary;
use answer::Fault;
pub use variables::{has_other_keys, own_variables};

/// Larger files are uploaded in parts of this size, or in `MOST_PARTS` larger ones.
const PART: u64 = 16 << 20;
const MOST_PARTS: u64 = 10_000;
/// Larger files wait for their upload in a temporary file.
const IN_MEMORY: usize = 1 << 20;
/// How many bytes of the first upload are downloaded again and compared.
const READ_BACK: u64 = 64 << 10;
/// How often a file is uploaded until the store has it, and how often a download may break without any progress.
const ATTEMPTS: u32 = 3;

pub(super) struct Bucket {
    name: String,
    prefix: String,
    client: Arc<dyn ObjectStore>,
    /// For S3, a client that sends a checksum with each upload. Buckets with Object Lock require one, and some other
    /// services refuse it, so it is only used after the bucket has refused an upload without.
    checksum_client: Option<Arc<dyn ObjectStore>>,
    needs_checksums: AtomicBool,
    /// An upload has been downloaded again and was unchanged.
    has_read_back: AtomicBool,
}

impl Bucket {
    pub(super) fn new(name: &str, location: &BucketLocation) -> Result<Self> {
        let bucket = &location.bucket;
        let clients = match location.service {
            Service::S3 => s3::clients(bucket).map(|(plain, checksum)| (plain, Some(checksum))),
            Service::Google => google::client(bucket).map(|client| (client, None)),
            Service::Azure => azure::client(bucket).map(|client| (client, None)),
        };
        let (client, checksum_client) = clients.map_err(|failure| Failure::new(format!("{name}: {failure}")))?;
        let bucket = Self {
            name: name.to_owned(),
            prefix: location.prefix.clone(),
            client,
            checksum_client,
            needs_checksums: AtomicBool::new(false),
            has_read_back: AtomicBool::new(false),
        };
        // Earlier releases have accepted any prefix, and it may hold the only backups.
        match mistaken_prefix(name) {
            Some(mistake) => match bucket.list("") {
                Ok(found) if found.folders.is_empty() && found.files.is_empty() => Err(mistake),
                Ok(_) => Ok(bucket),
                Err(failure) => Err(Failure {
                    cause: Cause::Internal,
                    message: format!(
                        "{mistake}. It would be used if it held backups, but {}",
                        failure.message.replace(&format!(" {name}"), "")
                    ),
                }),
            },
            None => Ok(bucket),
        }
    }

    fn failed(&self, fault: &Fault) -> Failure {
        Failure::new(format!("the store {} {fault}", self.name))
    }

    /// Returns the name of a file's object. `Path::from` would escape characters, and miss the objects of 0.2.
    fn object(&self, path: &str) -> Result<Path> {
        Path::parse(format!("{}{path}", self.prefix))
            .map_err(|_| Failure::new(format!("{path:?} is not a valid name in the store {}", self.name)))
    }

    /// Uploads a file, and checks that the store has kept it.
    fn upload(&self, object: &Path, content: &mut Content) -> std::result::Result<(), Fault> {
        for _ in 0..ATTEMPTS {
            let checksum_client = self.checksum_client.as_deref();
            let sent = match checksum_client.filter(|_| self.needs_checksums.load(Ordering::Relaxed)) {
                Some(client) => send(client, object, content),
                None => send(&*self.client, object, content).or_else(|fault| match checksum_client {
                    Some(client) if fault.status == 400 => {
                        send(client, object, content).inspect(|()| self.needs_checksums.store(true, Ordering::Relaxed))
                    }
                    _ => Err(fault),
                }),
            };
            match sent {
                // The last request of an upload in parts was repeated, and may have succeeded the first time.
                Err(fault) if fault.code == "NoSuchUpload" => continue,
                sent => sent?,
            }
            // One mismatch proves nothing: another member may have replaced the file just now.
            if self.holds(object, content)? {
                return Ok(());
            }
        }
        Err(Fault::new("confirms uploads, but does not keep them"))
    }

    /// Compares an object's size with the file's. For the first upload it also compares the first bytes.
    fn holds(&self, object: &Path, content: &mut Content) -> std::result::Result<bool, Fault> {
        let compares = content.size > 0 && !self.has_read_back.load(Ordering::Relaxed);
        let options = GetOptions {
            head: !compares,
            range: (compares && content.size > READ_BACK).then_some(GetRange::Bounded(0..READ_BACK)),
            ..GetOptions::default()
        };
        let found = match block_on(self.client.get_opts(object, options)).map_err(Fault::from) {
            Err(fault) if fault.status == 404 => return Ok(false),
            found => found?,
        };
        if found.meta.size != content.size || !compares {
            return Ok(found.meta.size == content.size);
        }
        let beginning = content.read(0, READ_BACK)?;
        let is_equal = block_on(found.bytes()).is_ok_and(|bytes| bytes == beginning);
        self.has_read_back.fetch_or(is_equal, Ordering::Relaxed);
        Ok(is_equal)
    }
}

/// Uploads a file with one request, or in parts.
fn send(client: &dyn ObjectStore, object: &Path, content: &mut Content) -> std::result::Result<(), Fault> {
    if content.size <= PART {
        block_on(client.put(object, content.read(0, PART)?.into()))?;
        return Ok(());
    }
    let part_size = PART.max(content.size.div_ceil(MOST_PARTS));
    let mut upload = block_on(client.put_multipart(object))?;
    let mut send_parts = || {
        for number in 0..content.size.div_ceil(part_size) {
            block_on(upload.put_part(content.read(number * part_size, part_size)?.into()))?;
        }
        block_on(upload.complete())?;
        Ok(())
    };
    send_parts().inspect_err(|_| drop(block_on(upload.abort())))
}

impl Store for Bucket {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, folder: &str) -> Result<Listing> {
        let folder = self.object(folder)?;
        let found = block_on(self.client.list_with_delimiter(Some(&folder)));
        let found = found.map_err(|error| self.failed(&error.into()))?;
        // Web consoles create an object with the name of the folder itself.
        let name = |path: &Path| path.filename().filter(|_| *path != folder).map(str::to_owned);
        let files = found.objects.iter();
        Ok(Listing {
            folders: found.common_prefixes.iter().filter_map(name).collect(),
            files: files
                .filter_map(|file| Some((name(&file.location)?, file.size)))
                .collect(),
        })
    }

    fn read(&self, path: &str) -> Result<Option<Box<dyn Read>>> {
        let object = self.object(path)?;
        let found = match block_on(self.client.get(&object)).map_err(Fault::from) {
            Err(fault) if fault.is_missing_object() => return Ok(None),
            found => found.map_err(|fault| self.failed(&fault))?,
        };
        Ok(Some(Box::new(Download {
            client: Arc::clone(&self.client),
            object,
            tag: found.meta.e_tag.clone(),
            size: found.meta.size,
            received: 0,
            chunks: Box::new(block_on_stream(found.into_stream())),
            chunk: Bytes::new(),
        })))
    }

    fn create(&self) -> Result<Box<dyn Upload + '_>> {
        Ok(Box::new(NewObject {
            bucket: self,
            content: Content {
                file: SpooledTempFile::new_in(IN_MEMORY, temporary::folder()),
                size: 0,
            },
        }))
    }

    fn delete(&self, path: &str) -> Result<()> {
        match block_on(self.client.delete(&self.object(path)?)) {
            // Azure reports a missing object inside a successful answer, which the crate has read.
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => match Fault::from(error) {
                fault if fault.is_missing_object() => Ok(()),
                fault => Err(self.failed(&fault)),
            },
        }
    }
}

/// Reads an object. If the connection breaks, it requests the rest.
struct Download {
    client: Arc<dyn ObjectStore>,
    object: Path,
    /// The ETag, which makes sure that the rest belongs to the same version of the object.
    tag: Option<String>,
    size: u64,
    received: u64,
    chunks: Box<dyn Iterator<Item = object_store::Result<Bytes>>>,
    /// Bytes that were received and not yet read.
    chunk: Bytes,
}

impl Download {
    fn receive(&mut self) -> std::result::Result<Bytes, Fault> {
        for _ in 0..ATTEMPTS {
            if let Some(Ok(chunk)) = self.chunks.next() {
                self.received += chunk.len() as u64;
                return Ok(chunk);
            }
            let options = GetOptions {
                if_match: self.tag.clone(),
                range: Some(GetRange::Offset(self.received)),
                ..GetOptions::default()
            };
            let rest = block_on(self.client.get_opts(&self.object, options))?;
            self.chunks = Box::new(block_on_stream(rest.into_stream()));
        }
        Err(Fault::new("breaks off the download again and again"))
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.received < self.size {
            self.chunk = self
                .receive()
                .map_err(|fault| io::Error::other(format!("the store {fault}")))?;
        }
        let bytes = self.chunk.split_to(buffer.len().min(self.chunk.len()));
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

/// The content of a file that waits for its upload.
struct Content {
    file: SpooledTempFile,
    size: u64,
}

impl Content {
    /// Returns `length` bytes from `offset` on, or fewer at the end of the file.
    fn read(&mut self, offset: u64, length: u64) -> std::result::Result<Vec<u8>, Fault> {
        let mut bytes = vec![0; length.min(self.size - offset) as usize];
        let found = self.file.seek(io::SeekFrom::Start(offset));
        let read = found.and_then(|_| self.file.read_exact(&mut bytes));
        read.map_err(|error| Fault::new(format!("got no upload: {}", in_temporary_file(&error))))?;
        Ok(bytes)
    }
}

fn in_temporary_file(error: &io::Error) -> String {
    format!("a temporary file in {}: {error}", temporary::folder().display())
}

/// Collects a file before it is uploaded: its name depends on its content, and a slow upload must not keep the leader's
/// snapshot open.
struct NewObject<'a> {
    bucket: &'a Bucket,
    content: Content,
}

impl Write for NewObject<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.content.file.write(bytes);
        let written = written.map_err(|error| io::Error::other(in_temporary_file(&error)))?;
        self.content.size += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for NewObject<'_> {
    fn finish(mut self: Box<Self>, path: &str) -> Result<()> {
        let bucket = self.bucket;
        let uploaded = bucket.upload(&bucket.object(path)?, &mut self.content);
        uploaded.map_err(|fault| bucket.failed(&fault))
    }
}
