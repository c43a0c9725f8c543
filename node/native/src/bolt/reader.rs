//! Reads an existing Bolt file, and treats its contents as untrusted.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::page::{
    BRANCH, Element, Found, HEADER_BYTES, Header, LEAF, MAX_PAGE_BYTES, Meta, ROOT_BYTES, Root,
    element,
};

/// Maximum tree depth. No valid file that fits on a disk has a deeper tree.
const MAX_DEPTH: usize = 32;
const MIN_PAGE_SIZE_BYTES: u64 = 1024;
const MAX_PAGE_SIZE_BYTES: u64 = 1 << 20;
const META_END: usize = 80;

/// The reason that a file cannot be read.
#[derive(Debug)]
pub enum ReadError {
    Io(io::Error),
    /// The file is not a Bolt file, or has an unsupported bucket structure.
    Foreign(String),
    /// The file uses a later version of the format.
    Newer(String),
    /// The file is shorter than its meta page declares.
    Truncated(String),
    /// The file is internally inconsistent.
    Damaged(String),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        ReadError::Io(error)
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Io(error) => error.fmt(out),
            ReadError::Foreign(text)
            | ReadError::Newer(text)
            | ReadError::Truncated(text)
            | ReadError::Damaged(text) => out.write_str(text),
        }
    }
}

fn damaged<T>(text: impl Into<String>) -> Result<T, ReadError> {
    Err(ReadError::Damaged(text.into()))
}

/// A source of bytes that supports reads at any offset.
pub trait Source {
    fn read_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;
}

impl Source for File {
    fn read_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }
}

/// A page with its overflow pages, read from the file or from the value of an inline bucket.
struct Page {
    header: Header,
    bytes: Vec<u8>,
}

impl Page {
    fn new(header: Header, bytes: Vec<u8>) -> Result<Self, ReadError> {
        if header.kind != BRANCH && header.kind != LEAF {
            return damaged(format!(
                "page {} is neither a branch nor a leaf page",
                header.id
            ));
        }
        if header.kind == BRANCH && header.count == 0 {
            return damaged(format!("branch page {} has no children", header.id));
        }
        Ok(Page { header, bytes })
    }

    fn element(&self, index: usize) -> Result<Element<'_>, ReadError> {
        element(&self.bytes, self.header.kind, index).map_or_else(
            || {
                damaged(format!(
                    "an entry of page {} extends beyond the page",
                    self.header.id
                ))
            },
            Ok,
        )
    }

    /// Returns the index of the first entry that may lead to a key greater than or equal to `start`.
    fn seek(&self, start: &[u8]) -> Result<usize, ReadError> {
        let (mut low, mut high) = (0, usize::from(self.header.count));
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.element(middle)?.key < start {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        // In a branch, the preceding child starts below `start` but may also hold keys from `start` upwards.
        let before = self.header.kind == BRANCH && low > 0;
        Ok(if before { low - 1 } else { low })
    }
}

pub type Item = (Vec<u8>, Vec<u8>);

/// An entry found by a scan: either a bucket or a plain key-value item.
struct Entry {
    key: Vec<u8>,
    value: Vec<u8>,
    is_bucket: bool,
}

pub struct Reader<S> {
    source: S,
    meta: Meta,
}

impl<S: Source> Reader<S> {
    /// Opens the Bolt file in the first `length` bytes of `source`. Any bytes after those are ignored.
    pub fn open(source: S, length: u64) -> Result<Self, ReadError> {
        let meta = newest_meta(&source, length)?;
        let page_bytes = u64::from(meta.page_bytes);
        if !page_bytes.is_power_of_two()
            || !(MIN_PAGE_SIZE_BYTES..=MAX_PAGE_SIZE_BYTES).contains(&page_bytes)
        {
            return damaged("its header has an invalid page size");
        }
        let needed = meta.pages.saturating_mul(page_bytes);
        if needed > length {
            return Err(ReadError::Truncated(format!(
                "it has {length} bytes, and should have {needed}"
            )));
        }
        Ok(Reader { source, meta })
    }

    /// Returns the size in bytes of the pages in use. The file may have unused bytes after them.
    pub fn used_bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    pub fn buckets(&self) -> Result<Vec<Vec<u8>>, ReadError> {
        let found = self.scan(self.meta.root, None, b"", usize::MAX)?;
        Ok(found.into_iter().map(|entry| entry.key).collect())
    }

    /// Returns a bucket's items in key order, from the key `start` until their total size reaches `limit_bytes`.
    ///
    /// Returns at least one item if any remain. Returns `None` if the bucket does not exist.
    pub fn read(
        &self,
        bucket: &[u8],
        start: &[u8],
        limit_bytes: usize,
    ) -> Result<Option<Vec<Item>>, ReadError> {
        let Some(found) = self.scan(self.meta.root, None, bucket, 1)?.pop() else {
            return Ok(None);
        };
        if found.key != bucket {
            return Ok(None);
        }
        let root = Root::decode(&found.value).filter(|_| found.is_bucket);
        let Some(root) = root else {
            return Err(ReadError::Foreign("it has items outside of buckets".into()));
        };
        let inline = found.value.get(ROOT_BYTES..).filter(|_| root.page == 0);
        let entries = self.scan(root, inline, start, limit_bytes)?;
        if entries.iter().any(|entry| entry.is_bucket) {
            return Err(ReadError::Foreign("it has nested buckets".into()));
        }
        let items = entries.into_iter().map(|entry| (entry.key, entry.value));
        Ok(Some(items.collect()))
    }

    fn scan(
        &self,
        root: Root,
        inline: Option<&[u8]>,
        start: &[u8],
        limit_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let first = match inline {
            Some(bytes) => inline_page(bytes)?,
            None => self.page(root.page)?,
        };
        let mut found: Vec<Entry> = Vec::new();
        let (mut size, mut visited) = (0, 0);
        let at = first.seek(start)?;
        let mut path = vec![(first, at)];
        while let Some((page, next)) = path.last_mut() {
            if *next >= usize::from(page.header.count) {
                path.pop();
                continue;
            }
            let entry = page.element(*next)?;
            *next += 1;
            if page.header.kind == BRANCH {
                let child = entry.child;
                visited += 1;
                if visited > self.meta.pages || path.len() >= MAX_DEPTH {
                    return damaged("its page references form a cycle");
                }
                let below = self.page(child)?;
                let at = below.seek(start)?;
                path.push((below, at));
                continue;
            }
            if entry.key < start
                || found
                    .last()
                    .is_some_and(|last| entry.key <= last.key.as_slice())
            {
                return damaged(format!(
                    "the keys of page {} are not in order",
                    page.header.id
                ));
            }
            size += entry.key.len() + entry.value.len();
            found.push(Entry {
                key: entry.key.to_vec(),
                value: entry.value.to_vec(),
                is_bucket: entry.is_bucket,
            });
            if size >= limit_bytes {
                break;
            }
        }
        Ok(found)
    }

    fn page(&self, id: u64) -> Result<Page, ReadError> {
        let page_bytes = u64::from(self.meta.page_bytes);
        if id < 2 || id >= self.meta.pages {
            return damaged(format!("it references page {id}, which does not exist"));
        }
        let mut bytes = vec![0; page_bytes as usize];
        self.source.read_at(&mut bytes, id * page_bytes)?;
        let header = Header::decode(&bytes).filter(|header| header.id == id);
        let Some(header) = header else {
            return damaged(format!("page {id} has an invalid header"));
        };
        let overflow = u64::from(header.overflow);
        if overflow >= self.meta.pages - id || (overflow + 1) * page_bytes > MAX_PAGE_BYTES {
            return damaged(format!("page {id} is longer than the file"));
        }
        if overflow > 0 {
            bytes.resize(((overflow + 1) * page_bytes) as usize, 0);
            let rest = &mut bytes[page_bytes as usize..];
            self.source.read_at(rest, (id + 1) * page_bytes)?;
        }
        Page::new(header, bytes)
    }
}

/// Decodes the page of an inline bucket, which is stored in the bucket's value.
fn inline_page(bytes: &[u8]) -> Result<Page, ReadError> {
    match Header::decode(bytes) {
        Some(header) if header.kind == LEAF => Page::new(header, bytes.to_vec()),
        _ => damaged("an inline bucket has no valid leaf page"),
    }
}

/// Returns the meta page of the latest completely written transaction.
fn newest_meta<S: Source>(source: &S, length: u64) -> Result<Meta, ReadError> {
    let read_meta = |at: u64| -> Result<Found, ReadError> {
        if at + META_END as u64 > length {
            return Ok(Found::Nothing);
        }
        let mut bytes = [0; META_END];
        source.read_at(&mut bytes, at)?;
        let is_second = at > 0 && Header::decode(&bytes).is_some_and(|header| header.id != 1);
        Ok(if is_second {
            Found::Nothing
        } else {
            Meta::find(&bytes)
        })
    };
    let first = read_meta(0)?;
    let mut second = Found::Nothing;
    // The offset of the second meta page is the page size. If the first meta page is invalid, try every possible size.
    let mut at = MIN_PAGE_SIZE_BYTES;
    while at <= MAX_PAGE_SIZE_BYTES && second == Found::Nothing {
        if !matches!(&first, Found::Valid(meta) if u64::from(meta.page_bytes) != at) {
            second = read_meta(at)?;
        }
        at *= 2;
    }
    match (first, second) {
        (Found::Valid(one), Found::Valid(other)) if other.transaction > one.transaction => {
            Ok(other)
        }
        (Found::Valid(one), _) | (_, Found::Valid(one)) => Ok(one),
        (Found::Version(version), _) | (_, Found::Version(version)) => Err(ReadError::Newer(
            format!("it is a Bolt file of version {version}, but only version 2 is supported"),
        )),
        (Found::Damaged, _) | (_, Found::Damaged) => damaged("both its headers are damaged"),
        _ if length < (HEADER_BYTES + META_END) as u64 => {
            Err(ReadError::Truncated(format!("it has only {length} bytes")))
        }
        _ => Err(ReadError::Foreign("it is not a Bolt file".into())),
    }
}
