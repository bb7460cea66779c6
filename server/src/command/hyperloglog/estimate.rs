//! The mathematics of HyperLogLog: from elements to registers, and from registers to an estimate.
//!
//! The estimator is the "improved raw estimator" of Otmar Ertl (arXiv:1702.01284), which Redis
//! uses, too. The order of the operations matters, because the results must agree in every digit.

/// The bits of a hash that select the register.
const INDEX_BITS: u32 = 14;

/// The other bits of a hash, which give the rank.
const RANK_BITS: usize = (u64::BITS - INDEX_BITS) as usize;

pub(super) const REGISTERS: usize = 1 << INDEX_BITS;

/// The rank of each register, below 64.
pub(super) type Registers = [u8; REGISTERS];

/// Most registers of a small counter are empty, so they are compared this many at a time.
pub(super) const CHUNK: usize = 32;

/// The seed of Redis' hash for elements.
const SEED: u64 = 0xadc8_3b19;

/// The trace that an element leaves: its register gets at least this rank.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) register: usize,
    /// The position of the lowest set bit among the [`RANK_BITS`], from 1 on.
    pub(super) rank: u8,
}

impl Observation {
    pub(super) fn of(element: &[u8]) -> Observation {
        let hash = murmur64a(element);
        let zeros = (hash >> INDEX_BITS).trailing_zeros().min(RANK_BITS as u32);
        Observation { register: hash as usize % REGISTERS, rank: zeros as u8 + 1 }
    }
}

/// Estimates the number of distinct elements.
pub(super) fn distinct(registers: &Registers) -> i64 {
    // Neighbours often have the same rank, and would wait for each other in one histogram.
    let mut histograms = [[0_u32; 64]; 4];
    for ranks in registers.as_chunks::<CHUNK>().0 {
        if *ranks == [0; CHUNK] {
            histograms[0][0] += CHUNK as u32;
            continue;
        }
        for (at, rank) in ranks.iter().enumerate() {
            histograms[at % 4][usize::from(*rank % 64)] += 1;
        }
    }
    let with_rank: [u32; 64] = std::array::from_fn(|rank| histograms.iter().map(|histogram| histogram[rank]).sum());
    let all = REGISTERS as f64;
    let saturated = all * tau((all - f64::from(with_rank[RANK_BITS + 1])) / all);
    let ranked = with_rank[1..=RANK_BITS].iter().rev().fold(saturated, |sum, count| (sum + f64::from(*count)) * 0.5);
    let sum = ranked + all * sigma(f64::from(with_rank[0]) / all);
    let alpha = std::f64::consts::LOG2_E / 2.0;
    (alpha * all * all / sum).round() as i64
}

/// The correction for a share `x` of empty registers: x + Σ x^(2^k) · 2^(k−1), for k from 1 on.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let terms = std::iter::successors(Some((x * x, 1.0)), |(power, weight)| Some((power * power, weight * 2.0)));
    limit_of_sum(x, terms.map(|(power, weight)| power * weight))
}

/// The correction for a share `1 − x` of saturated registers:
/// (1 − x − Σ (1 − x^(2^−k))² · 2^−k) / 3, for k from 1 on.
fn tau(x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let terms = std::iter::successors(Some((x.sqrt(), 0.5)), |(root, weight)| Some((root.sqrt(), weight * 0.5)));
    limit_of_sum(1.0 - x, terms.map(|(root, weight)| -(1.0 - root) * (1.0 - root) * weight)) / 3.0
}

/// Adds terms until one of them is too small to change the sum.
fn limit_of_sum(mut sum: f64, terms: impl Iterator<Item = f64>) -> f64 {
    for term in terms {
        if sum + term == sum {
            break;
        }
        sum += term;
    }
    sum
}

/// Austin Appleby's MurmurHash64A, which is in the public domain.
fn murmur64a(bytes: &[u8]) -> u64 {
    let scramble = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ (word >> 47);
    let (words, tail) = bytes.as_chunks();
    let mut hash = SEED ^ scramble(bytes.len() as u64);
    for word in words {
        hash = scramble(hash ^ scramble(fold(scramble(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = scramble(hash ^ tail.iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte)));
    }
    fold(scramble(fold(hash)))
}
