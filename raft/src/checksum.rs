//! Byte buffers with a cached CRC32C.
//!
//! An entry's payload is written to the log and to every peer, each time behind a different header.
//! The payload's CRC is computed once and then combined with the CRC of each header.

use std::ops::Deref;

use bytes::Bytes;
use quorumlog_runtime::crc::{crc32c, crc32c_append};

/// The CRC32C polynomial. All values in this module are bit-reflected: the highest bit is x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// x^8, x^16, x^32, ... modulo the polynomial: the factors by which appending 1, 2, 4, ... bytes
/// multiplies a CRC.
const BYTE_POWERS: [u32; 32] = byte_powers();

/// A byte buffer and its CRC32C.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksummed {
    bytes: Bytes,
    crc: u32,
}

impl Checksummed {
    /// Returns the CRC32C of a prefix followed by this buffer. `front` is the CRC32C of the prefix.
    pub fn crc_after(&self, front: u32) -> u32 {
        shift_crc(front, self.len()) ^ self.crc
    }

    /// Splits off and returns the first `len` bytes. Only those bytes are checksummed again.
    pub fn split_to(&mut self, len: usize) -> Checksummed {
        if len == self.len() {
            return std::mem::take(self);
        }
        let front = Checksummed::from(self.bytes.split_to(len));
        self.crc ^= shift_crc(front.crc, self.len());
        front
    }
}

impl From<Bytes> for Checksummed {
    fn from(bytes: Bytes) -> Checksummed {
        let crc = crc32c(&bytes);
        Checksummed { bytes, crc }
    }
}

impl From<Checksummed> for Bytes {
    fn from(checksummed: Checksummed) -> Bytes {
        checksummed.bytes
    }
}

impl Deref for Checksummed {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

/// Returns the contribution of `crc` to the CRC of the same data followed by `len` more bytes.
///
/// `len` must be below 4 GiB. The general combination of two CRCs gives the same result, but costs as much as
/// checksumming 150 to 300 KiB.
fn shift_crc(crc: u32, len: usize) -> u32 {
    // The processor's CRC instruction passes over a few zeros faster than one multiplication takes.
    static ZEROS: [u8; 2048] = [0; 2048];
    let few = len % ZEROS.len();
    let mut crc = !crc32c_append(!crc, &ZEROS[..few]);
    let mut bits = len - few;
    while bits != 0 {
        crc = product(crc, BYTE_POWERS[bits.trailing_zeros() as usize]);
        bits &= bits - 1;
    }
    crc
}

const fn byte_powers() -> [u32; 32] {
    let mut powers = [1 << 23; 32];
    let mut at = 1;
    while at < powers.len() {
        powers[at] = product(powers[at - 1], powers[at - 1]);
        at += 1;
    }
    powers
}

/// Multiplies two polynomials modulo the CRC32C polynomial.
const fn product(a: u32, mut b: u32) -> u32 {
    let mut sum = 0;
    let mut bit = 1 << 31;
    while bit != 0 {
        if a & bit != 0 {
            sum ^= b;
        }
        b = if b & 1 == 0 {
            b >> 1
        } else {
            b >> 1 ^ POLYNOMIAL
        };
        bit >>= 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn split_and_combined_checksums_match_a_direct_computation(
            bytes in proptest::collection::vec(any::<u8>(), 0..5000),
            at in any::<prop::sample::Index>(),
        ) {
            let at = at.index(bytes.len() + 1);
            let mut back = Checksummed::from(Bytes::from(bytes.clone()));
            let whole = crc32c(&bytes);
            prop_assert_eq!(back.crc, whole);
            let front = back.split_to(at);
            prop_assert_eq!(&front, &Checksummed::from(Bytes::copy_from_slice(&bytes[..at])));
            prop_assert_eq!(&back, &Checksummed::from(Bytes::copy_from_slice(&bytes[at..])));
            prop_assert_eq!(back.crc_after(front.crc), whole);
        }
    }
}
