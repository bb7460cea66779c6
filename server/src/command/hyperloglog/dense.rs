//! The dense encoding: six bits for each register, from the lowest bit of the first byte on. So
//! three bytes hold a group of four registers.

use super::estimate::{REGISTERS, Registers};

const BITS: usize = 6;
const MASK: u32 = (1 << BITS) - 1;
const GROUP_REGISTERS: usize = 4;
const GROUP_BYTES: usize = 3;

/// The length of all registers.
pub(super) const BYTES: usize = REGISTERS / GROUP_REGISTERS * GROUP_BYTES;

pub(super) fn get(body: &[u8], register: usize) -> u8 {
    let (at, shift) = place(register);
    ((group(&body[at..]) >> shift) & MASK) as u8
}

pub(super) fn set(body: &mut [u8], register: usize, rank: u8) {
    let (at, shift) = place(register);
    let changed = (group(&body[at..]) & !(MASK << shift)) | (u32::from(rank) << shift);
    body[at..at + GROUP_BYTES].copy_from_slice(&changed.to_le_bytes()[..GROUP_BYTES]);
}

/// Raises each of the registers to its rank in `body`.
pub(super) fn raise_all(body: &[u8], registers: &mut Registers) {
    // Eight ranks fill six bytes, and are spread over the bytes of one word.
    for (highest, bytes) in registers.as_chunks_mut::<8>().0.iter_mut().zip(body.as_chunks::<6>().0) {
        let word = u64::from(group(bytes)) | u64::from(group(&bytes[GROUP_BYTES..])) << 32;
        let word = (word & 0x0000_0fff_0000_0fff) | ((word & 0x00ff_f000_00ff_f000) << 4);
        let word = (word & 0x003f_003f_003f_003f) | ((word & 0x0fc0_0fc0_0fc0_0fc0) << 2);
        let ranks = word.to_le_bytes();
        *highest = std::array::from_fn(|at| highest[at].max(ranks[at]));
    }
}

pub(super) fn pack(registers: &Registers) -> Vec<u8> {
    let mut body = vec![0; BYTES];
    for (bytes, ranks) in
        body.as_chunks_mut::<GROUP_BYTES>().0.iter_mut().zip(registers.as_chunks::<GROUP_REGISTERS>().0)
    {
        let group = ranks.iter().rev().fold(0, |group, rank| group << BITS | u32::from(*rank));
        bytes.copy_from_slice(&group.to_le_bytes()[..GROUP_BYTES]);
    }
    body
}

/// The first byte of a register's group, and the register's first bit in the group.
fn place(register: usize) -> (usize, usize) {
    (register / GROUP_REGISTERS * GROUP_BYTES, register % GROUP_REGISTERS * BITS)
}

fn group(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0])
}
