//! The layout of a call id. The low bits address the call's slot, and the high bits count the uses of that slot.

pub const SLOT_BITS: u32 = 24;
/// Maximum number of slots that a call id can address.
pub const MAX_SLOTS: usize = 1 << SLOT_BITS;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;
/// Ids restart below this limit, because Python reads them as signed and compiled code keeps only 62 bits unboxed.
/// An id therefore repeats after 2^38 calls in one slot, which takes months.
pub const ID_LIMIT: u64 = 1 << 62;

/// Returns the slot that a call id addresses.
pub fn slot_of(id: u64) -> usize {
    (id & SLOT_MASK) as usize
}
