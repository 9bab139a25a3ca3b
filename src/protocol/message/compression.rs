//! Decompression of message bodies.

use std::io::{self, Read};

use flate2::read::{MultiGzDecoder, ZlibDecoder};
use ruzstd::decoding::StreamingDecoder;

use super::BODY_BYTES_MAX;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Returns the first `bytes_max + 1` bytes of a compressed body, so a longer result than `bytes_max`
/// is incomplete. The format is zlib, gzip, an LZ4 frame or Zstandard. It is detected from the
/// first bytes, because clients label all formats alike.
///
/// # Errors
///
/// Fails if the body has none of these formats, or is damaged.
pub fn decompress(body: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
    let decoder: Box<dyn Read> = if body.starts_with(&GZIP_MAGIC) {
        Box::new(MultiGzDecoder::new(body))
    } else if body.starts_with(&LZ4_MAGIC) {
        Box::new(lz4_flex::frame::FrameDecoder::new(body))
    } else if body.starts_with(&ZSTD_MAGIC) {
        let decoder = StreamingDecoder::new_with_max_window_size(body, BODY_BYTES_MAX as u64);
        Box::new(decoder.map_err(io::Error::other)?)
    } else {
        Box::new(ZlibDecoder::new(body))
    };
    let mut plain = Vec::new();
    decoder.take(bytes_max as u64 + 1).read_to_end(&mut plain)?;
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::{GzEncoder, ZlibEncoder};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    #[test]
    fn each_format_is_read_up_to_the_limit_and_a_truncated_body_fails() {
        let plain = b"0123456789".repeat(1000);
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        for encoder in [&mut zlib as &mut dyn Write, &mut gzip, &mut lz4] {
            encoder.write_all(&plain).unwrap();
        }
        let zstd = compress_to_vec(&plain[..], CompressionLevel::Fastest);
        for body in [
            zlib.finish().unwrap(),
            gzip.finish().unwrap(),
            lz4.finish().unwrap(),
            zstd,
        ] {
            assert_eq!(decompress(&body, plain.len()).unwrap(), plain);
            assert_eq!(decompress(&body, 99).unwrap(), plain[..100]);
            assert!(decompress(&body[..body.len() / 2], plain.len()).is_err());
        }
        assert!(decompress(b"plain text", 99).is_err());
    }
}
