//! The CRC64 at the end of a file or payload.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of the bytes so far. It is fastest with large pieces.
#[derive(Clone)]
pub struct Checksum(Digest);

impl Checksum {
    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of the bytes so far and then `last`, as a file has it.
    pub fn finish(mut self, last: &[u8]) -> [u8; 8] {
        self.update(last);
        self.0.finalize().to_le_bytes()
    }
}

impl Default for Checksum {
    fn default() -> Self {
        Checksum(Digest::new(CrcAlgorithm::Crc64Redis))
    }
}
