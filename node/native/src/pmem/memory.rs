//! The memory mapping. Only this module accesses it, through three operations: store, flush and fence.
//!
//! On a DAX file system, the file is mapped with `MAP_SYNC`. A store that has been flushed from the CPU cache and
//! fenced is then in the platform's persistence domain, including the file-system metadata. On other file systems, the
//! mapping is an ordinary shared one, and higher layers determine and report its durability level. The same
//! instructions run in both cases, so that there is only one code path.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, PoisonError};

use super::recorder::Recorder;

const LINE_BYTES: usize = 64;

/// The instruction that writes a cache line back to memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// CLWB: writes the line back and may keep it in the cache.
    Clwb,
    /// CLFLUSHOPT: writes the line back and evicts it. Only a fence orders it.
    ClflushOpt,
    /// CLFLUSH: writes the line back and evicts it. These flushes run serially.
    Clflush,
    /// No flush. Either the caches are in the persistence domain (eADR), or no flush instruction is known for this CPU.
    None,
}

impl Flush {
    pub fn name(self) -> &'static str {
        match self {
            Flush::Clwb => "clwb",
            Flush::ClflushOpt => "clflushopt",
            Flush::Clflush => "clflush",
            Flush::None => "none",
        }
    }

    /// Returns the best flush instruction that this CPU supports.
    pub fn detect() -> Self {
        #[cfg(target_arch = "x86_64")]
        {
            use core::arch::x86_64::{__cpuid, __cpuid_count};
            // Leaf 0 reports the highest supported leaf.
            if __cpuid(0).eax >= 7 {
                // CPUID leaf 7, sub-leaf 0: EBX bit 24 is CLWB, bit 23 is CLFLUSHOPT.
                let ebx = __cpuid_count(7, 0).ebx;
                if ebx & (1 << 24) != 0 {
                    return Flush::Clwb;
                }
                if ebx & (1 << 23) != 0 {
                    return Flush::ClflushOpt;
                }
            }
            Flush::Clflush // part of the x86-64 baseline (SSE2)
        }
        #[cfg(not(target_arch = "x86_64"))]
        Flush::None
    }
}

/// A shared, writable mapping of a whole file.
pub struct Memory {
    base: NonNull<u8>,
    length: usize,
    pub map_sync: bool,
    pub flush: Flush,
    recorder: Option<Arc<Mutex<Recorder>>>,
}

// SAFETY: this value owns the mapping exclusively until it is dropped. All writes require `&mut self`.
unsafe impl Send for Memory {}

impl Memory {
    /// Maps `length` bytes of `file`, which must have that length and be fully allocated. Uses `MAP_SYNC` if the file
    /// system supports it, and an ordinary shared mapping otherwise.
    pub fn map(file: &File, length: usize, flush: Flush) -> io::Result<Self> {
        match Self::mmap(
            file,
            length,
            libc::MAP_SHARED_VALIDATE | libc::MAP_SYNC | libc::MAP_POPULATE,
        ) {
            Ok(base) => Ok(Memory {
                base,
                length,
                map_sync: true,
                flush,
                recorder: None,
            }),
            // EOPNOTSUPP means that the file system is not DAX. EINVAL means a kernel before 4.15, which lacks these
            // flags.
            Err(e) if matches!(e.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EINVAL)) => {
                let base = Self::mmap(file, length, libc::MAP_SHARED | libc::MAP_POPULATE)?;
                Ok(Memory {
                    base,
                    length,
                    map_sync: false,
                    flush,
                    recorder: None,
                })
            }
            Err(e) => Err(e),
        }
    }

    fn mmap(file: &File, length: usize, flags: i32) -> io::Result<NonNull<u8>> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: no address is requested, so no existing mapping is affected. The descriptor is open. The result is
        // checked against MAP_FAILED before use.
        let base = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                length,
                protection,
                flags,
                file.as_raw_fd(),
                0,
            )
        };
        if base == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        NonNull::new(base.cast::<u8>()).ok_or_else(|| io::Error::other("mapped at address zero"))
    }

    pub fn record(&mut self, recorder: Arc<Mutex<Recorder>>) {
        self.recorder = Some(recorder);
    }

    fn recorded(&self, f: impl FnOnce(&mut Recorder)) {
        if let Some(recorder) = &self.recorder {
            f(&mut recorder.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Copies `bytes` to `offset` in the mapping. The bytes are not durable until they are flushed and fenced.
    pub fn store(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset
            .checked_add(bytes.len())
            .expect("an offset in the mapping");
        assert!(end <= self.length, "a store past the end of the mapping");
        self.recorded(|r| r.store(offset, bytes));
        // SAFETY: [offset, end) is within the mapping (asserted above), which is writable and not borrowed. `bytes` is
        // Rust memory, and cannot overlap the mapping because no reference points into the mapping.
        unsafe {
            std::ptr::copy_nonoverlapping(
                bytes.as_ptr(),
                self.base.as_ptr().add(offset),
                bytes.len(),
            )
        };
    }

    /// Starts writing the cache lines of [offset, offset + length) back to the medium.
    pub fn flush(&mut self, offset: usize, length: usize) {
        assert!(
            offset + length <= self.length,
            "a flush past the end of the mapping"
        );
        let first = offset / LINE_BYTES * LINE_BYTES;
        for line in (first..offset + length).step_by(LINE_BYTES) {
            self.write_back(line);
        }
    }

    /// Writes back one cache line. The flush is recorded here and not in `flush`, so that the recorder reveals any line
    /// that the loop in `flush` skips.
    fn write_back(&mut self, line: usize) {
        self.recorded(|r| r.flush(line, LINE_BYTES));
        #[cfg(target_arch = "x86_64")]
        // SAFETY: the line is within the mapping (`flush` asserts this, and the mapping is page-aligned). The
        // instructions only write the line back. `Flush::detect` has verified that the CPU supports them.
        unsafe {
            let at = self.base.as_ptr().add(line);
            match self.flush {
                Flush::Clwb => {
                    core::arch::asm!("clwb [{}]", in(reg) at, options(nostack, preserves_flags))
                }
                Flush::ClflushOpt => {
                    core::arch::asm!("clflushopt [{}]", in(reg) at, options(nostack, preserves_flags));
                }
                Flush::Clflush => core::arch::x86_64::_mm_clflush(at),
                Flush::None => {}
            }
        }
    }

    /// Issues a store fence. Everything stored and flushed before it is in the persistence domain before any later
    /// operation takes effect.
    pub fn fence(&mut self) {
        self.recorded(Recorder::fence);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: SFENCE is part of the x86-64 baseline and has no operands. It also acts as a compiler barrier,
        // because the intrinsic is opaque to the optimizer.
        unsafe {
            core::arch::x86_64::_mm_sfence();
        }
        std::sync::atomic::fence(std::sync::atomic::Ordering::SeqCst);
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: `base` and `length` describe the mapping created in `map`. No reference into it outlives this value.
        unsafe { libc::munmap(self.base.as_ptr().cast(), self.length) };
    }
}
