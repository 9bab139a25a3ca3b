//! CRC32C (Castagnoli), the checksum of the files and of the peer protocol.

pub use crc_fast::crc32_iscsi as crc32c;
use crc_fast::{CrcAlgorithm, Digest};

/// Returns the CRC32C of a prefix followed by `bytes`. `front` is the CRC32C of the prefix.
pub fn crc32c_append(front: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!front));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The library selects its algorithm by the length and the alignment of the input.
    #[test]
    fn checksums_equal_those_of_another_implementation() {
        let bytes: Vec<u8> = (0..5000_u32).map(|at| (at * at / 7) as u8).collect();
        for len in (0..600).chain([1023, 1024, 2047, 4096, 4990]) {
            for start in 0..9 {
                let part = &bytes[start..start + len];
                assert_eq!(crc32c(part), ::crc32c::crc32c(part));
                for front in [0, 1, 0x8765_4321, u32::MAX] {
                    let expected = ::crc32c::crc32c_append(front, part);
                    assert_eq!(crc32c_append(front, part), expected);
                }
            }
        }
    }
}
