//! The content of a stored file: an LZ4 frame, optionally encrypted with age, and a hash of the result.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::Hasher;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::secret::{self, Secret};
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use twox_hash::XxHash3_64;

use super::names::{HistoryId, Step};
use crate::store::{Store, Upload};

/// The public keys that files are encrypted to; none for no encryption.
pub struct Recipients {
    keys: Vec<Box<dyn Recipient + Send + Sync>>,
    /// The keys as the user has given them.
    pub(crate) texts: BTreeSet<String>,
}

impl Recipients {
    pub fn parse(keys: &[String]) -> Result<Self> {
        // The message does not repeat the text, which may be a secret key.
        let wrong = "a recipient is not a public key of age. What to do: use the one that `age-keygen -y` prints";
        let texts = keys.iter().map(|key| key.trim().to_owned()).collect();
        let keys: Option<Vec<_>> = keys.iter().map(|key| parse_recipient(key.trim())).collect();
        let recipients = Self {
            keys: keys.ok_or_else(|| Failure::new(wrong))?,
            texts,
        };
        // age refuses some combinations, such as post-quantum keys together with others.
        recipients.encryptor()?;
        Ok(recipients)
    }

    fn encryptor(&self) -> Result<Option<Encryptor>> {
        let keys = self.keys.iter().map(|key| &**key as &dyn Recipient);
        let encryptor = (!self.keys.is_empty())
            .then(|| Encryptor::with_recipients(keys))
            .transpose();
        encryptor.map_err(|error| Failure::new(format!("cannot encrypt to these recipients: {error}")))
    }
}

#[allow(deprecated, reason = "X25519 keys are what most users of age have")]
fn parse_recipient(key: &str) -> Option<Box<dyn Recipient + Send + Sync>> {
    Some(match key.parse::<pq::Recipient>() {
        Ok(key) => Box::new(key),
        Err(_) => Box::new(key.parse::<age::x25519::Recipient>().ok()?),
    })
}

/// The secret keys that files are decrypted with.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

impl Identities {
    /// `given` is the path of a file of keys, or the keys themselves.
    pub fn read(given: Option<&Secret>) -> Result<Self> {
        let Some(given) = given.map(Secret::expose) else {
            return Ok(Self(Vec::new()));
        };
        let name = secret::file_name(Path::new(given));
        let failed = |error: String| Failure::new(format!("cannot read the secret keys in {name}: {error}"));
        let words = given.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let keys = words.filter_map(|word| Some(&word[word.find("AGE-SECRET-KEY-")?..]));
        let keys = keys.collect::<Vec<_>>().join("\n");
        let file = if keys.is_empty() || Path::new(given).exists() {
            // age would put the path into its errors.
            File::open(given).and_then(|file| IdentityFile::from_buffer(BufReader::new(file)))
        } else {
            IdentityFile::from_buffer(keys.as_bytes())
        };
        let file = file.map_err(|error| failed(error.to_string()))?;
        match file.into_identities().map_err(|error| failed(error.to_string()))? {
            none if none.is_empty() => Err(failed("there is none".to_owned())),
            identities => Ok(Self(identities)),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the header of an encrypted file names only other keys. Any other fault is left to `StoredFile::decode`.
    pub(crate) fn lacks_key_of(&self, file: impl Read) -> bool {
        let keys = self.0.iter().map(|key| &**key as &dyn Identity);
        matches!(
            Decryptor::new(file).and_then(|file| file.decrypt(keys)),
            Err(DecryptError::NoMatchingKeys)
        )
    }
}

/// A reader or writer that counts and hashes all bytes that pass through it.
struct Hashed<T> {
    inner: T,
    hasher: XxHash3_64,
    bytes: u64,
    /// The first read error. It is kept because the decoders would report a failing store as a damaged file.
    error: Option<String>,
}

impl<T> Hashed<T> {
    fn new(inner: T) -> Self {
        Self {
            inner,
            hasher: XxHash3_64::new(),
            bytes: 0,
            error: None,
        }
    }

    fn pass(&mut self, bytes: &[u8]) {
        self.hasher.write(bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Returns the file's hash. It also covers the names of the history and the step, so a renamed file is noticed.
    fn file_hash(&mut self, history: HistoryId, step: &Step) -> u64 {
        self.hasher
            .write(format!("{}/{}", history.name(), step.label()).as_bytes());
        self.hasher.finish()
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.pass(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for Hashed<T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(bytes).inspect_err(|error| {
            if error.kind() != io::ErrorKind::Interrupted {
                self.error.get_or_insert_with(|| error.to_string());
            }
        })?;
        self.pass(&bytes[..count]);
        Ok(count)
    }
}

type Output<'a> = Hashed<BufWriter<Box<dyn Upload + 'a>>>;

enum Encryption<'a> {
    None(Output<'a>),
    Age(StreamWriter<Output<'a>>),
}

impl Write for Encryption<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::None(output) => output.write(bytes),
            Self::Age(output) => output.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes one file of a history.
pub struct Encoder<'a> {
    store: &'a dyn Store,
    frame: FrameEncoder<Encryption<'a>>,
}

fn write_failed(store: &dyn Store, error: &dyn std::error::Error) -> Failure {
    Failure::new(format!("cannot write a backup for {}: {error}", store.name()))
}

impl<'a> Encoder<'a> {
    pub fn new(store: &'a dyn Store, recipients: &Recipients) -> Result<Self> {
        let output = Hashed::new(BufWriter::new(store.create()?));
        let output = match recipients.encryptor()? {
            None => Encryption::None(output),
            Some(encryptor) => Encryption::Age(
                encryptor
                    .wrap_output(output)
                    .map_err(|error| write_failed(store, &error))?,
            ),
        };
        let info = FrameInfo::new().block_size(BlockSize::Max256KB).content_checksum(true);
        Ok(Self {
            store,
            frame: FrameEncoder::with_frame_info(info, output),
        })
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.frame
            .write_all(bytes)
            .map_err(|error| write_failed(self.store, &error))
    }

    /// Stores the file. Returns `step` with the file's size and hash, and whether it is encrypted.
    pub fn finish(self, database: &str, history: HistoryId, mut step: Step) -> Result<Step> {
        let failed = |error: io::Error| write_failed(self.store, &error);
        let encryption = self.frame.finish().map_err(|error| failed(error.into()))?;
        step.is_encrypted = matches!(encryption, Encryption::Age(_));
        let mut output = match encryption {
            Encryption::None(output) => output,
            Encryption::Age(output) => output.finish().map_err(failed)?,
        };
        step.file_bytes = output.bytes;
        step.file_hash = output.file_hash(history, &step);
        let upload = output.inner.into_inner().map_err(|error| failed(error.into_error()))?;
        upload.finish(&format!("{}/{}", history.folder(database), step.name()))?;
        Ok(step)
    }
}

/// A file of a history that is being read. `path` is for messages.
pub struct StoredFile<'a> {
    pub content: Box<dyn Read + 'a>,
    pub path: &'a str,
    pub history: HistoryId,
    pub step: &'a Step,
}

/// Why `StoredFile::decode` or its consumer stopped.
pub enum DecodeError {
    /// The content cannot be decoded; the file's hash tells whether it was altered.
    Content(io::Error),
    Other(Failure),
}

impl From<io::Error> for DecodeError {
    fn from(error: io::Error) -> Self {
        Self::Content(error)
    }
}

impl From<Failure> for DecodeError {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

pub type Decoded = std::result::Result<(), DecodeError>;

impl StoredFile<'_> {
    /// Passes the plain content to `consume`, and then checks the file. Nothing that `consume` read is valid after an error.
    pub fn decode(self, identities: &Identities, consume: impl FnOnce(&mut dyn Read) -> Decoded) -> Result<()> {
        let is_encrypted = self.step.is_encrypted;
        self.check_after(|input| {
            if !is_encrypted {
                return consume(&mut FrameDecoder::new(input));
            }
            let keys = identities.0.iter().map(|key| &**key as &dyn Identity);
            let plain = Decryptor::new(input)
                .and_then(|file| file.decrypt(keys))
                .map_err(|error| match error {
                    DecryptError::NoMatchingKeys => {
                        io::Error::other("it is encrypted to another key than the given one")
                    }
                    error => io::Error::other(error.to_string()),
                })?;
            consume(&mut FrameDecoder::new(plain))
        })
    }

    /// Checks the file's size and hash, which needs no key.
    pub fn check(self) -> Result<()> {
        self.check_after(|_| Ok(()))
    }

    fn check_after(self, read: impl FnOnce(&mut dyn Read) -> Decoded) -> Result<()> {
        let mut input = Hashed::new(self.content);
        let undecodable = match read(&mut input) {
            Ok(()) => None,
            Err(DecodeError::Content(error)) => Some(error),
            Err(DecodeError::Other(failure)) => return Err(failure),
        };
        // `input` keeps the error.
        let _ = io::copy(&mut input, &mut io::sink());
        let problem = if let Some(error) = &input.error {
            format!("cannot be read: {error}")
        } else if input.bytes != self.step.file_bytes {
            format!(
                "is damaged: it has {} bytes instead of {}",
                input.bytes, self.step.file_bytes
            )
        } else if input.file_hash(self.history, self.step) != self.step.file_hash {
            "is damaged: its content or its name was altered".to_owned()
        } else if let Some(error) = undecodable {
            format!("cannot be decoded: {error}")
        } else {
            return Ok(());
        };
        Err(Failure::new(format!("{} {problem}", self.path)))
    }
}
