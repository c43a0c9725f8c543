//! Decompression of gRPC request messages. Responses are never compressed.

use super::grpc::status;
use flate2::bufread::MultiGzDecoder;
use std::io::Read;

/// Decompresses a message, or returns the gRPC status and text with which its call fails.
///
/// The output is limited to `max_message_bytes`, because a small input can expand enormously.
pub fn plain(
    encoding: Option<&[u8]>,
    compressed: &[u8],
    max_message_bytes: usize,
) -> Result<Vec<u8>, (u32, String)> {
    match encoding {
        Some(b"gzip") => {}
        Some(name) => {
            let name = String::from_utf8_lossy(name);
            let text = format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
            return Err((status::UNIMPLEMENTED, text));
        }
        None => {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err((status::INTERNAL, text.to_owned()));
        }
    }
    let mut message = Vec::new();
    MultiGzDecoder::new(compressed)
        .take(max_message_bytes as u64 + 1)
        .read_to_end(&mut message)
        .map_err(|error| {
            let text = format!("grpc: failed to decompress the received message: {error}");
            (status::INTERNAL, text)
        })?;
    if message.len() > max_message_bytes {
        let text =
            format!("grpc: message after decompression larger than max ({max_message_bytes})");
        return Err((status::RESOURCE_EXHAUSTED, text));
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use std::io::Write;

    fn gzip(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap()
    }

    fn code(encoding: Option<&[u8]>, compressed: &[u8]) -> u32 {
        plain(encoding, compressed, 1000).unwrap_err().0
    }

    #[test]
    fn what_was_compressed_is_read() {
        for message in [&b""[..], b"some", &[7; 1000]] {
            let found = plain(Some(b"gzip"), &gzip(message), 1000);
            assert_eq!(found.unwrap(), message);
        }
    }

    #[test]
    fn what_cannot_be_read_is_refused() {
        assert_eq!(code(Some(b"snappy"), b""), status::UNIMPLEMENTED);
        assert_eq!(code(None, b""), status::INTERNAL);
        assert_eq!(code(Some(b"gzip"), b"no gzip"), status::INTERNAL);
        assert_eq!(
            code(Some(b"gzip"), &gzip(b"cut off")[..12]),
            status::INTERNAL
        );
        assert_eq!(
            code(Some(b"gzip"), &gzip(&[0; 1_000_000])),
            status::RESOURCE_EXHAUSTED
        );
    }
}
