//! The layout of Bolt pages. Numbers are little-endian.

pub const HEADER_BYTES: usize = 16;
/// Size of one element in the table that follows the page header. The keys and values follow the table.
pub const ELEMENT_BYTES: usize = 16;
pub const BRANCH: u16 = 1;
pub const LEAF: u16 = 2;
pub const META: u16 = 4;
pub const FREELIST: u16 = 16;
/// Flag on a leaf element whose value is a bucket's [`Root`].
pub const BUCKET: u32 = 1;
pub const MAX_KEY_BYTES: usize = 32768;
/// Maximum size of a page including its overflow pages. The reader treats a larger page as damaged.
pub const MAX_PAGE_BYTES: u64 = 1 << 30;
/// Maximum size of a value. The margin covers the rest of its page: the header, its key and earlier small items.
pub const MAX_VALUE_BYTES: usize = MAX_PAGE_BYTES as usize - (1 << 20);

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const META_BYTES: usize = 64;
const CHECKED_BYTES: usize = 56;

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let found = bytes.get(at..at.checked_add(4)?)?;
    Some(u32::from_le_bytes(found.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let found = bytes.get(at..at.checked_add(8)?)?;
    Some(u64::from_le_bytes(found.try_into().ok()?))
}

/// The header at the start of every page.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Header {
    pub id: u64,
    pub kind: u16,
    pub count: u16,
    /// Number of overflow pages that follow this page and belong to it.
    pub overflow: u32,
}

impl Header {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&self.id.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.kind.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.count.to_le_bytes());
        bytes[12..].copy_from_slice(&self.overflow.to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, count) = (bytes.get(8..10)?, bytes.get(10..12)?);
        Some(Header {
            id: u64_at(bytes, 0)?,
            kind: u16::from_le_bytes(kind.try_into().ok()?),
            count: u16::from_le_bytes(count.try_into().ok()?),
            overflow: u32_at(bytes, 12)?,
        })
    }
}

/// One entry of a page. A branch entry holds a child page and its first key. A leaf entry holds a key and a value.
#[derive(Debug)]
pub struct Element<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub child: u64,
    pub is_bucket: bool,
}

/// Decodes entry `index` of the page in `bytes`. Returns `None` if the entry extends beyond `bytes`.
pub fn element(bytes: &[u8], kind: u16, index: usize) -> Option<Element<'_>> {
    let at = HEADER_BYTES + index * ELEMENT_BYTES;
    let (flags, position, key_bytes, value_bytes, child) = if kind == BRANCH {
        let child = u64_at(bytes, at + 8)?;
        (0, u32_at(bytes, at)?, u32_at(bytes, at + 4)?, 0, child)
    } else {
        let sizes = (u32_at(bytes, at + 8)?, u32_at(bytes, at + 12)?);
        (
            u32_at(bytes, at)?,
            u32_at(bytes, at + 4)?,
            sizes.0,
            sizes.1,
            0,
        )
    };
    let from = at.checked_add(position as usize)?;
    let middle = from.checked_add(key_bytes as usize)?;
    let end = middle.checked_add(value_bytes as usize)?;
    Some(Element {
        key: bytes.get(from..middle)?,
        value: bytes.get(middle..end)?,
        child,
        is_bucket: flags & BUCKET != 0,
    })
}

/// The root of a bucket's tree, as stored in the bucket's value.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Root {
    /// Number of the root page. 0 means an inline bucket, whose only page follows this structure in the value.
    pub page: u64,
    pub sequence: u64,
}

pub const ROOT_BYTES: usize = 16;

impl Root {
    pub fn encode(&self) -> [u8; ROOT_BYTES] {
        let mut bytes = [0; ROOT_BYTES];
        bytes[..8].copy_from_slice(&self.page.to_le_bytes());
        bytes[8..].copy_from_slice(&self.sequence.to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Root {
            page: u64_at(bytes, 0)?,
            sequence: u64_at(bytes, 8)?,
        })
    }
}

/// The contents of a meta page, which serves as the file header. They follow the page header.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Meta {
    pub page_bytes: u32,
    pub root: Root,
    pub freelist: u64,
    /// Number of pages in use, including free pages between them.
    pub pages: u64,
    pub transaction: u64,
}

/// The result of looking for a meta page at a position in the file.
#[derive(Debug, PartialEq)]
pub enum Found {
    Valid(Meta),
    /// A meta page of another format version.
    Version(u32),
    /// The magic number matches, but the page is incomplete or its checksum is wrong.
    Damaged,
    Nothing,
}

impl Meta {
    pub fn encode(&self) -> [u8; META_BYTES] {
        let mut bytes = [0; META_BYTES];
        for (at, number) in [MAGIC, VERSION, self.page_bytes, 0].iter().enumerate() {
            bytes[at * 4..at * 4 + 4].copy_from_slice(&number.to_le_bytes());
        }
        bytes[16..32].copy_from_slice(&self.root.encode());
        bytes[32..40].copy_from_slice(&self.freelist.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.pages.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.transaction.to_le_bytes());
        let sum = checksum(&bytes[..CHECKED_BYTES]);
        bytes[CHECKED_BYTES..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Parses the start of `page` as a meta page.
    pub fn find(page: &[u8]) -> Found {
        let bytes = page.get(HEADER_BYTES..).unwrap_or_default();
        if u32_at(bytes, 0) != Some(MAGIC) {
            return Found::Nothing;
        }
        match u32_at(bytes, 4) {
            Some(VERSION) => Self::decode(bytes).map_or(Found::Damaged, Found::Valid),
            Some(version) => Found::Version(version),
            None => Found::Damaged,
        }
    }

    /// Corrects the checksum of the file's first meta page, so that a fuzzer gets past that check. Returns false if the
    /// file is too short to hold a meta page.
    #[cfg(any(fuzzing, test))]
    pub fn repair(file: &mut [u8]) -> bool {
        let Some(bytes) = file.get_mut(HEADER_BYTES..HEADER_BYTES + META_BYTES) else {
            return false;
        };
        let sum = checksum(&bytes[..CHECKED_BYTES]);
        bytes[CHECKED_BYTES..].copy_from_slice(&sum.to_le_bytes());
        true
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        if checksum(bytes.get(..CHECKED_BYTES)?) != u64_at(bytes, CHECKED_BYTES)? {
            return None;
        }
        Some(Meta {
            page_bytes: u32_at(bytes, 8)?,
            root: Root::decode(&bytes[16..])?,
            freelist: u64_at(bytes, 32)?,
            pages: u64_at(bytes, 40)?,
            transaction: u64_at(bytes, 48)?,
        })
    }
}

/// Returns the 64-bit FNV-1a hash of `bytes`.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
