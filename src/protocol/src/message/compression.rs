//! Decompression of message bodies, within limits on the size and on the processor time.
//!
//! A limit on the size is not enough, because blocks without any output also take time. A node
//! calls these functions only through its decompression pool.

use std::io::{self, Read};
use std::time::Duration;

use flate2::read::{MultiGzDecoder, ZlibDecoder};
use rustix::time::{ClockId, clock_gettime};
use ruzstd::decoding::StreamingDecoder;

use super::BODY_BYTES_MAX;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The processor time for one body, and the additional time for each byte that it may have.
/// Ordinary bodies need a small part of it.
const TIME_PER_BODY: Duration = Duration::from_millis(100);
const TIME_PER_BYTE: Duration = Duration::from_nanos(60);
/// The bytes of input between two checks of the processor time.
const CHECK_BYTES: usize = 2048;

/// The reason why a body is not decompressed.
#[derive(Debug, thiserror::Error)]
pub enum DecompressError {
    /// The body has no known format, or is damaged.
    #[error("{0}")]
    Invalid(io::Error),
    /// The body has used up its processor time.
    #[error("decompression takes more than {0:?} of processor time")]
    TooSlow(Duration),
    /// The body is larger than the limit.
    #[error("the decompressed body has more than {0} bytes")]
    TooLarge(usize),
}

/// Returns the processor time of this thread. It does not advance while a busy machine runs other
/// work, so load does not make a body fail.
pub fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// Returns the first `bytes_max + 1` bytes of a compressed body, so a longer result than
/// `bytes_max` is incomplete. The format is zlib, gzip, an LZ4 frame or Zstandard. It is detected
/// from the first bytes, because clients label all formats alike.
///
/// # Errors
///
/// Fails if the body has none of these formats, is damaged, or takes too long.
pub fn decompress(body: &[u8], bytes_max: usize) -> Result<Vec<u8>, DecompressError> {
    let mut plain = Vec::new();
    read_plain(body, bytes_max, |reader| reader.read_to_end(&mut plain))?;
    Ok(plain)
}

/// Returns the decompressed size of a body, and appends its first `kept_max` bytes to `kept`.
///
/// # Errors
///
/// Fails as [`decompress`] does, and if the size exceeds `bytes_max`.
pub fn decompress_into(
    body: &[u8],
    bytes_max: usize,
    kept: &mut Vec<u8>,
    kept_max: usize,
) -> Result<usize, DecompressError> {
    let bytes = read_plain(body, bytes_max, |reader| {
        let start = reader.take(kept_max as u64).read_to_end(kept)?;
        Ok(start + io::copy(reader, &mut io::sink())? as usize)
    })?;
    if bytes > bytes_max {
        return Err(DecompressError::TooLarge(bytes_max));
    }
    Ok(bytes)
}

/// Calls `read` with a reader of the first `bytes_max + 1` decompressed bytes.
fn read_plain(
    body: &[u8],
    bytes_max: usize,
    read: impl FnOnce(&mut dyn Read) -> io::Result<usize>,
) -> Result<usize, DecompressError> {
    let budget = TIME_PER_BODY + TIME_PER_BYTE * bytes_max.min(BODY_BYTES_MAX) as u32;
    let until = thread_time() + budget;
    let input = TimedInput {
        rest: body,
        permitted: CHECK_BYTES,
        until,
    };
    let result = decoder(input).and_then(|plain| read(&mut plain.take(bytes_max as u64 + 1)));
    result.map_err(|error| match thread_time() > until {
        true => DecompressError::TooSlow(budget),
        false => DecompressError::Invalid(error),
    })
}

fn decoder(input: TimedInput<'_>) -> io::Result<Box<dyn Read + '_>> {
    Ok(if input.rest.starts_with(&GZIP_MAGIC) {
        Box::new(MultiGzDecoder::new(input))
    } else if input.rest.starts_with(&LZ4_MAGIC) {
        Box::new(lz4_flex::frame::FrameDecoder::new(input))
    } else if input.rest.starts_with(&ZSTD_MAGIC) {
        let decoder = StreamingDecoder::new_with_max_window_size(input, BODY_BYTES_MAX as u64);
        Box::new(decoder.map_err(io::Error::other)?)
    } else {
        Box::new(ZlibDecoder::new(input))
    })
}

/// The input of a decoder, which fails once [`thread_time`] has passed `until`.
struct TimedInput<'a> {
    rest: &'a [u8],
    /// The bytes that may be read before the next check.
    permitted: usize,
    until: Duration,
}

impl Read for TimedInput<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.permitted == 0 {
            if thread_time() > self.until {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.permitted = CHECK_BYTES;
        }
        let wanted = buffer.len().min(self.permitted);
        let count = self.rest.read(&mut buffer[..wanted])?;
        self.permitted -= count;
        Ok(count)
    }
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
            for kept_max in [0, 7, plain.len(), usize::MAX] {
                let mut kept = Vec::new();
                let bytes = decompress_into(&body, plain.len(), &mut kept, kept_max).unwrap();
                assert_eq!((bytes, &kept[..]), (10_000, &plain[..kept_max.min(bytes)]));
            }
            let larger = decompress_into(&body, 9_999, &mut Vec::new(), 0);
            assert!(matches!(larger, Err(DecompressError::TooLarge(9_999))));
            assert!(decompress(&body[..body.len() / 2], plain.len()).is_err());
        }
        assert!(decompress(b"plain text", 99).is_err());
    }
}
