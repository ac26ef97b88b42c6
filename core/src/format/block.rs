//! Blocks: a 64-byte header followed by envelopes (format.md section 8).

use super::bytes::{all_zero, array_ref, u16_at, u32_at, u64_at};
use super::limits::{
    BLOCK_HEADER_BYTES, BLOCK_MAGIC, FORMAT_VERSION, MAX_BLOCK_BYTES, MAX_ENVELOPE_BYTES,
};
use super::{EnvelopeView, Refusal, Rules};

/// A zero-copy view of a block header.
#[derive(Debug, Clone, Copy)]
pub struct BlockHeader<'a>(&'a [u8; BLOCK_HEADER_BYTES]);

impl<'a> BlockHeader<'a> {
    /// Parses the header of `block` and checks it against the block's length.
    ///
    /// # Errors
    /// `MALFORMED` if the header is invalid.
    pub fn parse(block: &'a [u8]) -> Result<Self, Refusal> {
        let Some(header) = block.first_chunk::<BLOCK_HEADER_BYTES>() else {
            return Err(Refusal::malformed("block is shorter than its header"));
        };
        if &header[..4] != BLOCK_MAGIC {
            return Err(Refusal::malformed("invalid block magic"));
        }
        if u16_at(header, 4) != FORMAT_VERSION {
            return Err(Refusal::malformed("unsupported block version, expected 1"));
        }
        if Rules::of(u16_at(header, 6)).is_none() {
            return Err(Refusal::malformed(
                "unsupported rules version; upgrade to a newer release",
            ));
        }
        if !all_zero(&header[36..]) {
            return Err(Refusal::malformed(
                "reserved bytes of the block header are not zero",
            ));
        }
        let view = Self(header);
        let length = view.envelope_bytes() as usize;
        if length > MAX_ENVELOPE_BYTES {
            return Err(Refusal::malformed("block has more than 1 MiB of envelopes"));
        }
        if block.len() != BLOCK_HEADER_BYTES + length {
            return Err(Refusal::malformed("block length does not match its header"));
        }
        if view.envelope_count() == 0 {
            return Err(Refusal::malformed("block contains no envelopes"));
        }
        if view.first_sequence() == 0 {
            return Err(Refusal::malformed(
                "first sequence number must be at least 1",
            ));
        }
        if view.next_sequence().is_none() || view.min_next_timestamp_ns().is_none() {
            return Err(Refusal::malformed(
                "sequence number or timestamp overflows 64 bits",
            ));
        }
        Ok(view)
    }

    /// Returns the version of the rules that the block is executed under.
    #[inline]
    pub fn rules_version(self) -> u16 {
        u16_at(self.0, 6)
    }

    /// Returns the log time of the block's first record.
    #[inline]
    pub fn timestamp_ns(self) -> u64 {
        u64_at(self.0, 8)
    }

    #[inline]
    pub fn first_sequence(self) -> u64 {
        u64_at(self.0, 16)
    }

    #[inline]
    pub fn envelope_count(self) -> u32 {
        u32_at(self.0, 24)
    }

    /// Returns the number of records, including CONT records.
    #[inline]
    pub fn record_count(self) -> u32 {
        u32_at(self.0, 28)
    }

    #[inline]
    pub fn envelope_bytes(self) -> u32 {
        u32_at(self.0, 32)
    }

    /// Returns the next block's first sequence number, or `None` on overflow.
    ///
    /// [`Self::parse`] rejects a header that overflows.
    #[inline]
    pub fn next_sequence(self) -> Option<u64> {
        self.first_sequence()
            .checked_add(u64::from(self.record_count()))
    }

    /// Returns the next block's earliest timestamp, or `None` on overflow.
    #[inline]
    pub fn min_next_timestamp_ns(self) -> Option<u64> {
        self.timestamp_ns()
            .checked_add(u64::from(self.record_count()))
    }
}

pub fn write_block_header(
    rules_version: u16,
    timestamp_ns: u64,
    first_sequence: u64,
    envelope_count: u32,
    record_count: u32,
    envelope_bytes: u32,
) -> [u8; BLOCK_HEADER_BYTES] {
    let mut out = [0; BLOCK_HEADER_BYTES];
    out[..4].copy_from_slice(BLOCK_MAGIC);
    out[4..6].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    out[6..8].copy_from_slice(&rules_version.to_le_bytes());
    out[8..16].copy_from_slice(&timestamp_ns.to_le_bytes());
    out[16..24].copy_from_slice(&first_sequence.to_le_bytes());
    out[24..28].copy_from_slice(&envelope_count.to_le_bytes());
    out[28..32].copy_from_slice(&record_count.to_le_bytes());
    out[32..36].copy_from_slice(&envelope_bytes.to_le_bytes());
    out
}

/// A zero-copy view of a block whose structure has been validated.
#[derive(Debug, Clone, Copy)]
pub struct BlockView<'a> {
    bytes: &'a [u8],
}

#[derive(Debug, Clone, Copy)]
pub struct BlockEnvelope<'a> {
    pub view: EnvelopeView<'a>,
    /// Byte offset of the envelope from the start of the block.
    pub offset: u32,
    /// Index of the envelope's first record within the block.
    pub first_record: u32,
}

impl<'a> BlockView<'a> {
    /// Parses a block and validates its header, counts and envelope headers.
    ///
    /// Record structure, hashes and signatures are not checked.
    ///
    /// # Errors
    /// `MALFORMED`, with the index of the invalid envelope if there is one.
    pub fn parse(block: &'a [u8]) -> Result<Self, Refusal> {
        if block.len() > MAX_BLOCK_BYTES {
            return Err(Refusal::malformed("block exceeds the maximum size"));
        }
        let header = BlockHeader::parse(block)?;
        let mut rest = &block[BLOCK_HEADER_BYTES..];
        let (mut envelopes, mut records) = (0_u32, 0_u32);
        while !rest.is_empty() {
            let view = EnvelopeView::frame(rest)
                .and_then(|view| view.check_shape().map(|()| view))
                .map_err(|refusal| {
                    Refusal::malformed(format!("envelope {envelopes}: {}", refusal.detail))
                })?;
            rest = &rest[view.bytes().len()..];
            envelopes += 1;
            records += view.record_count();
        }
        if envelopes != header.envelope_count() || records != header.record_count() {
            return Err(Refusal::malformed(
                "envelope or record count does not match the block header",
            ));
        }
        Ok(Self { bytes: block })
    }

    #[inline]
    pub fn header(self) -> BlockHeader<'a> {
        BlockHeader(array_ref(self.bytes, 0))
    }

    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    #[inline]
    pub fn envelopes(self) -> Envelopes<'a> {
        Envelopes {
            bytes: self.bytes,
            offset: BLOCK_HEADER_BYTES,
            first_record: 0,
        }
    }
}

#[derive(Debug, Clone)]
pub struct Envelopes<'a> {
    bytes: &'a [u8],
    offset: usize,
    first_record: u32,
}

impl<'a> Iterator for Envelopes<'a> {
    type Item = BlockEnvelope<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        // `parse` validated the boundaries, so an error here means the end of the block.
        let view = EnvelopeView::frame(&self.bytes[self.offset..]).ok()?;
        let item = BlockEnvelope {
            view,
            // The cast is safe: a block is only slightly over 1 MiB.
            offset: self.offset as u32,
            first_record: self.first_record,
        };
        self.offset += view.bytes().len();
        self.first_record += view.record_count();
        Some(item)
    }
}
