//! Encodes a new Bolt file from items in key order.

use std::collections::BTreeMap;

use super::page::{
    BRANCH, BUCKET, ELEMENT_BYTES, FREELIST, HEADER_BYTES, Header, LEAF, MAX_KEY_BYTES,
    MAX_VALUE_BYTES, META, Meta, Root,
};

pub const PAGE_BYTES: usize = 4096;
/// Number of pages reserved at the start for the two meta pages and the empty freelist. They are known last.
const FIRST_PAGES: u64 = 3;
/// A page that would leave more than 1/`SPARE_DIVISOR` of its space unused continues in an overflow page instead.
const SPARE_DIVISOR: usize = 8;

/// A page that is being filled.
struct PageBuilder {
    kind: u16,
    /// For each entry: its flags (leaf) or child page (branch), its key length and its value length.
    entries: Vec<(u64, u32, u32)>,
    data: Vec<u8>,
}

impl PageBuilder {
    fn new(kind: u16) -> Self {
        PageBuilder {
            kind,
            entries: Vec::new(),
            data: Vec::new(),
        }
    }

    fn used_bytes(&self) -> usize {
        HEADER_BYTES + self.entries.len() * ELEMENT_BYTES + self.data.len()
    }

    /// Returns whether an entry with `bytes` bytes of key and value should be added to this page.
    ///
    /// A branch takes at least two entries. Otherwise, long keys would add tree levels without end.
    fn accepts(&self, bytes: usize) -> bool {
        let used = self.used_bytes();
        let capacity = used.next_multiple_of(PAGE_BYTES);
        let spare = capacity - used;
        let min_entries = if self.kind == BRANCH { 2 } else { 1 };
        self.entries.len() < min_entries
            || ELEMENT_BYTES + bytes <= spare
            || spare * SPARE_DIVISOR > capacity
    }

    fn push(&mut self, word: u64, key: &[u8], value: &[u8]) {
        self.entries
            .push((word, key.len() as u32, value.len() as u32));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    fn first_key(&self) -> &[u8] {
        let bytes = self.entries.first().map_or(0, |entry| entry.1 as usize);
        &self.data[..bytes]
    }

    /// Appends the encoded page, with its overflow pages, to `page`.
    fn encode(&self, id: u64, page: &mut Vec<u8>) {
        let used = self.used_bytes();
        let header = Header {
            id,
            kind: self.kind,
            count: self.entries.len() as u16,
            overflow: (used.div_ceil(PAGE_BYTES) - 1) as u32,
        };
        let start = page.len();
        page.extend_from_slice(&header.encode());
        let mut data_at = HEADER_BYTES + self.entries.len() * ELEMENT_BYTES;
        for (word, key_bytes, value_bytes) in &self.entries {
            let position = ((start + data_at - page.len()) as u32).to_le_bytes();
            if self.kind == BRANCH {
                page.extend_from_slice(&position);
                page.extend_from_slice(&key_bytes.to_le_bytes());
                page.extend_from_slice(&word.to_le_bytes());
            } else {
                page.extend_from_slice(&(*word as u32).to_le_bytes());
                page.extend_from_slice(&position);
                page.extend_from_slice(&key_bytes.to_le_bytes());
                page.extend_from_slice(&value_bytes.to_le_bytes());
            }
            data_at += (*key_bytes + *value_bytes) as usize;
        }
        page.extend_from_slice(&self.data);
        page.resize(start + used.next_multiple_of(PAGE_BYTES), 0);
    }
}

/// The sequence of pages that follows the first pages.
struct Output {
    /// The pages that the caller has not taken yet, or `None` if pages are only counted.
    pending: Option<Vec<u8>>,
    next_page: u64,
}

impl Output {
    /// Appends a page and returns its number.
    fn write(&mut self, builder: &PageBuilder) -> u64 {
        let id = self.next_page;
        if let Some(pending) = &mut self.pending {
            builder.encode(id, pending);
        }
        self.next_page += builder.used_bytes().div_ceil(PAGE_BYTES) as u64;
        id
    }
}

/// A tree that grows at its right edge. Holds the page being filled for each level, starting with the leaf level.
struct Tree(Vec<PageBuilder>);

impl Tree {
    fn new() -> Self {
        Tree(vec![PageBuilder::new(LEAF)])
    }

    fn add(&mut self, level: usize, word: u64, key: &[u8], value: &[u8], output: &mut Output) {
        if !self.0[level].accepts(key.len() + value.len()) {
            self.close(level, output);
        }
        self.0[level].push(word, key, value);
    }

    /// Writes the current page of `level`, and adds an entry for it to the level above.
    fn close(&mut self, level: usize, output: &mut Output) {
        let next = PageBuilder::new(self.0[level].kind);
        let full = std::mem::replace(&mut self.0[level], next);
        let id = output.write(&full);
        if level + 1 == self.0.len() {
            self.0.push(PageBuilder::new(BRANCH));
        }
        self.add(level + 1, id, full.first_key(), &[], output);
    }

    /// Writes the remaining pages, and returns the number of the root page.
    fn finish(mut self, output: &mut Output) -> u64 {
        let mut level = 0;
        while level + 1 < self.0.len() {
            self.close(level, output);
            level += 1;
        }
        output.write(&self.0[level])
    }
}

struct Bucket {
    name: Vec<u8>,
    tree: Tree,
    last_key: Vec<u8>,
}

pub struct Writer {
    output: Output,
    roots: BTreeMap<Vec<u8>, u64>,
    bucket: Option<Bucket>,
}

impl Writer {
    /// Creates a writer. With `counts_only` it encodes no pages, and only `finish` has a result.
    pub fn new(counts_only: bool) -> Self {
        Writer {
            output: Output {
                pending: (!counts_only).then(Vec::new),
                next_page: FIRST_PAGES,
            },
            roots: BTreeMap::new(),
            bucket: None,
        }
    }

    /// Returns the pages that were completed since the previous call.
    pub fn take(&mut self) -> Vec<u8> {
        let pending = self.output.pending.as_mut();
        pending.map(std::mem::take).unwrap_or_default()
    }

    /// Finishes the previous bucket, and starts a new bucket called `name`.
    pub fn begin(&mut self, name: &[u8]) -> Result<(), &'static str> {
        self.end();
        if name.is_empty() || name.len() > MAX_KEY_BYTES || self.roots.contains_key(name) {
            return Err("a bucket name must be unique and 1 to 32768 bytes long");
        }
        self.bucket = Some(Bucket {
            name: name.to_vec(),
            tree: Tree::new(),
            last_key: Vec::new(),
        });
        Ok(())
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let Some(bucket) = &mut self.bucket else {
            return Err("begin a bucket before adding items");
        };
        if key <= bucket.last_key.as_slice() {
            return Err("keys must be non-empty and strictly ascending");
        }
        if key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
            return Err("a key or value is too long for the format");
        }
        bucket.tree.add(0, 0, key, value, &mut self.output);
        bucket.last_key.clear();
        bucket.last_key.extend_from_slice(key);
        Ok(())
    }

    fn end(&mut self) {
        if let Some(bucket) = self.bucket.take() {
            let root = bucket.tree.finish(&mut self.output);
            self.roots.insert(bucket.name, root);
        }
    }

    /// Writes the tree of buckets. Returns the first pages, the pages not taken yet, and the file size in bytes.
    pub fn finish(mut self) -> (Vec<u8>, Vec<u8>, u64) {
        self.end();
        let mut tree = Tree::new();
        for (name, page) in &self.roots {
            let root = Root {
                page: *page,
                sequence: 0,
            };
            let flags = u64::from(BUCKET);
            tree.add(0, flags, name, &root.encode(), &mut self.output);
        }
        let root = tree.finish(&mut self.output);
        let pages = self.output.next_page;
        (
            first_pages(root, pages),
            self.take(),
            pages * PAGE_BYTES as u64,
        )
    }
}

fn first_pages(root: u64, pages: u64) -> Vec<u8> {
    let mut bytes = vec![0; FIRST_PAGES as usize * PAGE_BYTES];
    for id in 0..FIRST_PAGES {
        let header = Header {
            id,
            kind: if id < 2 { META } else { FREELIST },
            count: 0,
            overflow: 0,
        };
        let at = id as usize * PAGE_BYTES;
        bytes[at..at + HEADER_BYTES].copy_from_slice(&header.encode());
        if id < 2 {
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root: Root {
                    page: root,
                    sequence: 0,
                },
                freelist: 2,
                pages,
                transaction: id,
            };
            let encoded = meta.encode();
            let at = at + HEADER_BYTES;
            bytes[at..at + encoded.len()].copy_from_slice(&encoded);
        }
    }
    bytes
}
