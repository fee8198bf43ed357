//! The layout of a key with its value in memory. It isn't a part of any format.
//!
//! ```text
//! short | flags and version u64 | length of name and value, 12 bits each | expiry time u48, if any |
//!       | name … | value … | content hash u64, if any |
//! wide  | flags and saving u64 | expiry time u64 | version u64 | length u32 | length u32 |
//!       | name … | value … | content hash u64, if any |
//! ```
//!
//! A record is wide if it has a tree, or if a length or a number doesn't fit otherwise. The *saving* is the
//! part of a tree's weight that it doesn't take in memory. The database is not stored in the record, because
//! each database has a [`heap`](super::heap) of its own.

use byteorder::{ByteOrder, LittleEndian};

use super::form::Form;

/// The expiry time of a key that doesn't expire. A key is absent when its expiry time is not later
/// than the current time, so this value needs no special case.
pub const NEVER: u64 = u64::MAX;

// The flags. The lowest five bits are the form.
const FORM: u64 = 0x1f;
const REMOVED: u64 = 1 << 5;
const WIDE: u64 = 1 << 6;
const EXPIRES: u64 = 1 << 7;
const PACKED: u64 = 1 << 8;
const FLAG_BITS: u32 = 9;

const LENGTH_BITS: u32 = 12;
const SHORT_HEAD_BYTES: usize = 11;
const SHORT_DEADLINE_BYTES: usize = 6;

// The offsets in a wide record.
const DEADLINE: usize = 8;
const VERSION: usize = 16;
const LENGTHS: usize = 24;
const WIDE_HEAD_BYTES: usize = 32;

/// The fields of a record before its name.
#[derive(Debug, Clone, Copy)]
pub struct Head {
    pub form: Form,
    pub is_packed: bool,
    pub deadline_ms: u64,
    pub version: u64,
    /// The saving of a tree.
    pub saved_bytes: u64,
    pub name_bytes: usize,
    pub value_bytes: usize,
}

impl Head {
    #[inline(always)]
    fn is_wide(&self) -> bool {
        let has_long_deadline = self.deadline_ms >> (8 * SHORT_DEADLINE_BYTES) != 0;
        (self.form.is_tree() && !self.is_packed)
            || (self.name_bytes | self.value_bytes) >> LENGTH_BITS != 0
            || self.version >> (u64::BITS - FLAG_BITS) != 0
            || (has_long_deadline && self.deadline_ms != NEVER)
    }

    #[inline(always)]
    pub fn len(&self) -> usize {
        if self.is_wide() {
            return WIDE_HEAD_BYTES;
        }
        SHORT_HEAD_BYTES + if self.deadline_ms == NEVER { 0 } else { SHORT_DEADLINE_BYTES }
    }

    /// Writes the head to the front of a record.
    #[inline(always)]
    pub fn write(&self, record: &mut [u8]) {
        let flags = u64::from(self.form.0) | if self.is_packed { PACKED } else { 0 };
        if self.is_wide() {
            let length =
                |bytes| u32::try_from(bytes).expect("names and values are far below 4 GiB");
            LittleEndian::write_u64(record, flags | WIDE | self.saved_bytes << FLAG_BITS);
            LittleEndian::write_u64(&mut record[DEADLINE..], self.deadline_ms);
            LittleEndian::write_u64(&mut record[VERSION..], self.version);
            LittleEndian::write_u32(&mut record[LENGTHS..], length(self.name_bytes));
            LittleEndian::write_u32(&mut record[LENGTHS + 4..], length(self.value_bytes));
            return;
        }

        let expires = if self.deadline_ms == NEVER { 0 } else { EXPIRES };
        let lengths = self.name_bytes | self.value_bytes << LENGTH_BITS;
        LittleEndian::write_u64(record, flags | expires | self.version << FLAG_BITS);
        record[8..SHORT_HEAD_BYTES].copy_from_slice(&lengths.to_le_bytes()[..3]);
        if expires != 0 {
            let deadline = &self.deadline_ms.to_le_bytes()[..SHORT_DEADLINE_BYTES];
            record[SHORT_HEAD_BYTES..][..SHORT_DEADLINE_BYTES].copy_from_slice(deadline);
        }
    }
}

/// Marks a record whose item was deleted or moved.
pub fn mark_removed(record: &mut [u8]) {
    record[0] |= REMOVED as u8;
}

/// The bytes of a record, which other records may follow.
#[derive(Debug, Clone, Copy)]
pub struct Record<'a>(pub &'a [u8]);

impl<'a> Record<'a> {
    /// The bytes that every record has.
    #[inline(always)]
    fn start(self) -> &'a [u8; SHORT_HEAD_BYTES] {
        self.0.first_chunk().expect("a record has a head")
    }

    #[inline(always)]
    fn flags(self) -> u64 {
        LittleEndian::read_u64(self.start())
    }

    #[inline(always)]
    pub fn form(self) -> Form {
        Form((self.flags() & FORM) as u8)
    }

    #[inline(always)]
    pub fn is_packed(self) -> bool {
        self.flags() & PACKED != 0
    }

    pub fn is_removed(self) -> bool {
        self.flags() & REMOVED != 0
    }

    #[inline(always)]
    pub fn deadline_ms(self) -> u64 {
        match self.flags() & (WIDE | EXPIRES) {
            0 => NEVER,
            // The load ends with the expiry time, so it stays within the record.
            EXPIRES => LittleEndian::read_u64(&self.0[SHORT_HEAD_BYTES - 2..]) >> 16,
            _ => LittleEndian::read_u64(&self.0[DEADLINE..]),
        }
    }

    #[inline(always)]
    pub fn version(self) -> u64 {
        if self.flags() & WIDE == 0 {
            self.flags() >> FLAG_BITS
        } else {
            LittleEndian::read_u64(&self.0[VERSION..])
        }
    }

    #[inline(always)]
    pub fn saved_bytes(self) -> u64 {
        if self.flags() & WIDE == 0 { 0 } else { self.flags() >> FLAG_BITS }
    }

    /// The offsets of the name, of the value, and of the end of the value.
    #[inline(always)]
    pub fn offsets(self) -> [usize; 3] {
        let (name_start, name_bytes, value_bytes) = if self.flags() & WIDE == 0 {
            let lengths = LittleEndian::read_u32(&self.start()[7..]) >> 8;
            let deadline_bytes = if self.flags() & EXPIRES == 0 { 0 } else { SHORT_DEADLINE_BYTES };
            (
                SHORT_HEAD_BYTES + deadline_bytes,
                lengths % (1 << LENGTH_BITS),
                lengths >> LENGTH_BITS,
            )
        } else {
            let lengths = LittleEndian::read_u64(&self.0[LENGTHS..]);
            (WIDE_HEAD_BYTES, lengths as u32, (lengths >> 32) as u32)
        };

        let value_start = name_start + name_bytes as usize;
        [name_start, value_start, value_start + value_bytes as usize]
    }

    pub fn head(self) -> Head {
        let [name_start, value_start, value_end] = self.offsets();
        Head {
            form: self.form(),
            is_packed: self.is_packed(),
            deadline_ms: self.deadline_ms(),
            version: self.version(),
            saved_bytes: self.saved_bytes(),
            name_bytes: value_start - name_start,
            value_bytes: value_end - value_start,
        }
    }
}
